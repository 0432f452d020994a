# The scenarios of `tests/run kube` on kind.
name: kind
on:
  workflow_dispatch:
  pull_request:
    paths: ["node/**", "operator/**", "charts/**", "crds/**", "tests/**", "Cargo.lock", ".github/workflows/kind.yml"]
permissions:
  contents: read
jobs:
  kind:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - name: Rust
        run: rustup toolchain install stable --profile minimal
      - name: Cluster
        run: kind create cluster --name kvasir --config tests/kube/kind.yaml --wait 120s
      - name: Suite
        run: KVASIR_KUBE_LOAD="kind load image-archive --name kvasir" tests/run kube
      - name: What the pods said
        if: failure()
        run: (kubectl get pods --all-namespaces -o wide && kind export logs /tmp/kind-logs --name kvasir && tail -n 50 /tmp/kind-logs/*/containers/*kvasir*) || true
