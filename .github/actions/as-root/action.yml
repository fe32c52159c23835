name: Run as root
description: Runs a command with the rights that fault injection needs, and keeps RocksDB and the tools between runs.
inputs:
  command:
    description: A shell command.
    required: true
runs:
  using: composite
  steps:
    - uses: actions/cache@v4
      with:
        path: |
          ~/.cache/warren-rocksdb
          ~/.cache/warren-tools
        key: tools-${{ github.workflow }}-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'cluster-tests/rocksdb.sh', 'cluster-tests/tools/*.sh') }}
    # It installs RocksDB, the Rust tools, Consul and the RabbitMQ that some tests compare with.
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: ${{ runner.temp }}/micromamba/micromamba
        init-shell: none
    # Debian is what the set-up script is written for. Loop devices that appear later need the host's /dev.
    - shell: bash
      env:
        COMMAND: ${{ inputs.command }}
      run: |
        mkdir -p ~/.cache
        trap 'sudo chown -R "$USER" . ~/.cache' EXIT
        docker run --rm --init --privileged --env CI --env COMMAND --env JEPSEN_STORE=store --workdir /source \
          --volume /dev:/dev --volume "$PWD:/source" --volume "$HOME/.cache:/root/.cache" \
          --volume "$RUNNER_TEMP/micromamba/micromamba:/usr/local/bin/micromamba:ro" \
          docker.io/library/rust:1.95-bookworm bash -ec '
            git config --global safe.directory /source
            rustup component add clippy rustfmt
            eval "$COMMAND"'
