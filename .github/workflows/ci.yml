name: CI

on:
  push:
    branches: [main]
  pull_request:
  # These two run the full checks.
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 360 # .ci/run has its own, shorter limits.
    # .ci/run installs Debian packages, and some tests need root for namespaces and mounts.
    container:
      image: python:3.15-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The upgrade tests run the released versions from their commits.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/run ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '--full' || '' }}
