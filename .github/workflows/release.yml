name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
jobs:
  release:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The version is compared with those of earlier releases.
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: rustup target add aarch64-unknown-linux-gnu
      - name: Build and sign
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          releases=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases
          if [ -n "$RELEASE_KEY" ]; then
            (umask 077 && printenv RELEASE_KEY > "$RUNNER_TEMP/release.key")
            options=(--url "$releases/latest/download" --key "$RUNNER_TEMP/release.key")
          else
            # xtask creates a key that is lost after this run, so clients must not look for later releases.
            echo "::warning::Without the secret RELEASE_KEY, this release cannot verify later ones."
            options=(--url "$releases/download/$GITHUB_REF_NAME")
          fi
          unset RELEASE_KEY
          sudo --preserve-env env "PATH=$PATH" cargo xtask release "${options[@]}"
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          changelog=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md
          gh release create "$GITHUB_REF_NAME" target/release-site/* --repo "$GITHUB_REPOSITORY" \
            --verify-tag --notes "Read the [changelog]($changelog) before you upgrade."
