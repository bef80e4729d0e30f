version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    groups:
      patches:
        update-types: [patch]
        # Consensus and stored state need the slow tests of upgrades, so these come separately.
        exclude-patterns: ["openraft*", sled]
  - package-ecosystem: github-actions
    directories: [/, /.github/actions/tools]
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
