name: Run as root
description: Runs a command with the rights that fault injection needs, and keeps RocksDB and the tools between runs.
inputs:
  command:
    description: A shell command.
    required: true
  toolchains:
    description: Whether to install the current GCC, Python, Node.js, Java and Maven.
    default: "true"
runs:
  using: composite
  steps:
    - uses: actions/cache@v6
      with:
        path: |
          ~/.cache/warren-rocksdb
          ~/.cache/warren-tools
        key: tools-${{ github.workflow }}-${{ runner.arch }}-${{ hashFiles('Cargo.lock', '.github/actions/as-root/*', 'cluster-tests/rocksdb.sh', 'cluster-tests/tools/*.sh') }}
    # It installs the toolchains, RocksDB, the Rust tools, Consul and the RabbitMQ that some tests compare with.
    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-binary-path: ${{ runner.temp }}/micromamba/micromamba
        init-shell: none
    # Debian is what the set-up script is written for. Loop devices that appear later need the host's /dev.
    - shell: bash
      env:
        COMMAND: ${{ inputs.command }}
        TOOLCHAINS: ${{ inputs.toolchains }}
      run: |
        mkdir -p ~/.cache
        trap 'sudo chown -R "$USER" . ~/.cache' EXIT
        docker run --rm --init --privileged --env CI --env COMMAND --env TOOLCHAINS --env JEPSEN_STORE=store --workdir /source \
          --volume /dev:/dev --volume "$PWD:/source" --volume "$HOME/.cache:/root/.cache" \
          --volume "$RUNNER_TEMP/micromamba/micromamba:/usr/local/bin/micromamba:ro" \
          docker.io/library/rust:1.100-bookworm bash -ec '
            git config --global safe.directory /source
            rustup component add clippy rustfmt
            [ "$TOOLCHAINS" = false ] || .github/actions/as-root/toolchains.sh /opt/toolchains
            export PATH=/opt/toolchains/bin:$PATH
            eval "$COMMAND"'
