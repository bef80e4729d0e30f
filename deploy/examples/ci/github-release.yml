# Save as .github/workflows/release.yml.
name: Release
on:
  push:
    branches: [main]
# A deployer builds one image at a time.
concurrency: release
permissions:
  contents: read
jobs:
  release:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - name: Install swarmctl
        # The URL of an archive of the release that the swarm runs.
        env:
          SWARM_ARCHIVE: ${{ vars.SWARM_ARCHIVE }}
        run: curl -fsSL "$SWARM_ARCHIVE" | sudo tar -xz -C / --strip-components=2 --wildcards '*/root/usr/local/bin/swarmctl'
      - run: sh deploy.sh release shop
        env:
          DEPLOY_CONTEXT: ${{ secrets.DEPLOY_CONTEXT }}
