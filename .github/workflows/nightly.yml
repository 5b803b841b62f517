name: nightly
on:
  schedule: [{cron: "0 1 * * *"}]
  workflow_dispatch: {}
permissions: {contents: read}
jobs:
  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with: {persist-credentials: false}
      # CI repeats the same few seeds. Each of these runs has new ones.
      - run: cargo run --package varve-sim --release --locked -- --seeds 1000 --start "$((GITHUB_RUN_NUMBER * 1000))"
        env:
          CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS: "true"
          CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS: "true"
