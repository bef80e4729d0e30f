# Save as .github/workflows/release.yml.
name: Release
on:
  push:
    branches: [main]
# An older commit must not overtake a newer one.
concurrency: release
permissions:
  contents: read
jobs:
  release:
    # DEPLOY_CONTEXT is a secret of this environment, which only the branch main may use.
    environment: production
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
      - run: sh deploy.sh release shop
        env:
          DEPLOY_CONTEXT: ${{ secrets.DEPLOY_CONTEXT }}
