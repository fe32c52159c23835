name: Keep reports
description: Uploads what warren-jepsen has stored, as one archive, since artifacts cannot have its links and file names.
inputs:
  name:
    description: The artifact's name.
    required: true
runs:
  using: composite
  steps:
    - shell: bash
      run: mkdir -p store && tar -czf "$RUNNER_TEMP/store.tar.gz" store
    - uses: actions/upload-artifact@v7
      with:
        name: ${{ inputs.name }}
        path: ${{ runner.temp }}/store.tar.gz
