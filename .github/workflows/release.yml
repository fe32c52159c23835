name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  checks:
    uses: ./.github/workflows/ci.yml

  chart-and-sbom:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Compare the tag with the versions of the workspace and the chart
        run: |
          test "$GITHUB_REF_NAME" = "v$(node/packaging/version.sh)"
          grep -Fx "appVersion: \"${GITHUB_REF_NAME#v}\"" node/packaging/helm/warren/Chart.yaml
      - uses: anchore/sbom-action/download-syft@v0
        id: syft
      - run: PATH="$(dirname "$SYFT"):$PATH" make sbom
        env:
          SYFT: ${{ steps.syft.outputs.cmd }}
      - run: helm package node/packaging/helm/warren --destination dist
      - uses: actions/upload-artifact@v7
        with:
          name: dist-common
          path: dist/warren*

  packages:
    needs: chart-and-sbom
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/as-root
        with:
          command: make dist
          # conda-forge's GCC would write its own folder into the binaries' search path for libraries.
          toolchains: "false"
      - name: Build the image around the same binary
        run: |
          make image ENGINE=docker BINARY="$HOME/.cache/warren-target/release/warren"
          version=${GITHUB_REF_NAME#v}
          docker save --output "dist/warren-$version-image-$(uname -m).tar" "warren:$version"
          gzip dist/*.tar
      - uses: actions/upload-artifact@v7
        with:
          name: dist-${{ runner.arch }}
          path: dist/warren*

  draft:
    needs: [checks, packages]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: dist-*
          merge-multiple: true
      - run: |
          sha256sum warren* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." warren* SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
