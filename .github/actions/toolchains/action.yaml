name: toolchains
description: Installs Go, Node, Python, Java and Maven in the container of Rust.

inputs:
  conda:
    description: More packages of conda-forge
    default: ""

runs:
  using: composite
  steps:
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        micromamba-root-path: /opt/micromamba
        environment-name: tools
        create-args: --channel conda-forge python=3.15 openjdk=25 ${{ inputs.conda }}
        init-shell: none
    - shell: bash
      env:
        MAVEN: 3.10.3
      run: |
        curl -fsSL "https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/$MAVEN/apache-maven-$MAVEN-bin.tar.gz" |
          tar --extract --gzip --directory /opt
        printf '%s\n' "/opt/apache-maven-$MAVEN/bin" /opt/micromamba/envs/tools/bin >>"$GITHUB_PATH"
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
