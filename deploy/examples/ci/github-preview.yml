# Save as .github/workflows/preview.yml. Each branch with a pull request gets a stack.
name: Preview
on:
  pull_request:
    types: [opened, synchronize, reopened]
  # This event also occurs if the pull request has a conflict. It runs no code of the pull request.
  pull_request_target:
    types: [closed]
concurrency: preview-${{ github.event.number }}
permissions:
  contents: read
jobs:
  preview:
    # Pull requests from forks and from Dependabot receive no secrets.
    if: >-
      github.event.pull_request.head.repo.full_name == github.repository
      && github.event.pull_request.user.login != 'dependabot[bot]'
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - name: Install swarmctl
        # The URL and the checksum of an archive of the release that the swarm runs.
        env:
          SWARM_ARCHIVE: ${{ vars.SWARM_ARCHIVE }}
          SWARM_SHA256: ${{ vars.SWARM_SHA256 }}
        working-directory: ${{ runner.temp }}
        run: |
          curl -fsSL -o swarm.tar.gz "$SWARM_ARCHIVE"
          echo "$SWARM_SHA256  swarm.tar.gz" | sha256sum --check
          sudo tar -xzf swarm.tar.gz -C / --strip-components=2 --wildcards '*/root/usr/local/bin/swarmctl'
      - run: sh deploy.sh "$ACTION" "$NUMBER"
        env:
          ACTION: ${{ github.event.action == 'closed' && 'remove' || 'preview' }}
          NUMBER: ${{ github.event.number }}
          PREVIEW_DOMAIN: preview.example.com
          PREVIEW_USERS: ${{ secrets.PREVIEW_USERS }}
          DEPLOY_CONTEXT: ${{ secrets.PREVIEW_CONTEXT }}
