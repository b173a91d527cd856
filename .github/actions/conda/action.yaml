name: conda
description: Installs packages of conda-forge, and puts their programs before those of the runner.

inputs:
  packages:
    description: The packages, separated by spaces
    required: true

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      id: micromamba
      with:
        environment-name: tools
        create-args: --channel conda-forge ${{ inputs.packages }}
        init-shell: none
    - shell: bash
      env:
        FOLDER: ${{ steps.micromamba.outputs.environment-path }}
      run: echo "$FOLDER/bin" >>"$GITHUB_PATH"
