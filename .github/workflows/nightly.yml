# Every group of tests/groups, with fresh seeds.
name: nightly
on:
  workflow_dispatch:
  schedule:
    - cron: "23 2 * * *"
permissions:
  contents: read
env:
  CARGO_INCREMENTAL: "0"
jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      groups: ${{ steps.list.outputs.groups }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: echo "groups=$(tests/run group | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"
  group:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        group: ${{ fromJSON(needs.list.outputs.groups) }}
    # The checks install Debian's packages, create namespaces, cgroups and loop devices, and load br_netfilter.
    container:
      image: rust:1.100.1-bookworm
      options: --init --privileged --cgroupns=host --volume /dev:/dev --volume /lib/modules:/lib/modules:ro --volume /var/lib/checks
    env:
      # containerd cannot keep its layers on the container's own overlay file system.
      KVASIR_KUBE_STATE: /var/lib/checks/kube
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade checks build earlier commits.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version: 1.27.5
          cache: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: 25
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Tools
        run: |
          git config --global --add safe.directory "$PWD"
          rustup component add clippy
          apt-get update
          apt-get install -y --no-install-recommends maven
      - run: tests/run group ${{ matrix.group }}
