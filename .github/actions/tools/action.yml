name: Tools
description: Installs the pinned compiler and micromamba. xtask installs everything else.
runs:
  using: composite
  steps:
    # A toolchain file would fail on machines that cannot download a compiler, so the pin is here.
    - shell: bash
      run: |
        rustup toolchain install 1.100.1 --profile minimal --component clippy,rustfmt
        rustup default 1.100.1
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
