name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  check:
    uses: ./.github/workflows/debian.yml
    with:
      command: .ci/run
