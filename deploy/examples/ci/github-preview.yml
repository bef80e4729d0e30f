# Save as .github/workflows/preview.yml. Each branch with a pull request gets a stack.
name: Preview
on:
  pull_request:
    types: [opened, synchronize, reopened, closed]
concurrency: preview-${{ github.event.number }}
permissions:
  contents: read
jobs:
  preview:
    # Pull requests from forks receive no secrets.
    if: github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - name: Install swarmctl
        # The URL of an archive of the release that the swarm runs.
        env:
          SWARM_ARCHIVE: ${{ vars.SWARM_ARCHIVE }}
        run: curl -fsSL "$SWARM_ARCHIVE" | sudo tar -xz -C / --strip-components=2 --wildcards '*/root/usr/local/bin/swarmctl'
      - run: sh deploy.sh "$ACTION" "$NUMBER"
        env:
          ACTION: ${{ github.event.action == 'closed' && 'remove' || 'preview' }}
          NUMBER: ${{ github.event.number }}
          PREVIEW_DOMAIN: preview.example.com
          DEPLOY_CONTEXT: ${{ secrets.PREVIEW_CONTEXT }}
