# `buf lint` and `buf breaking`, run from this directory (see README.md).
version: v2
modules:
  - path: .
    excludes:
      - src
      - tests
lint:
  use:
    - STANDARD
  ignore_only:
    # `ledger.v1.Ledger` is what operators type (`ledger.v1.Ledger/GetStatus`); the services between nodes are no
    # client's.
    SERVICE_SUFFIX:
      - ledger/v1/ledger.proto
      - ledger/internal/v1/commands.proto
      - ledger/internal/v1/cosigners.proto
      - ledger/internal/v1/peer.proto
      - ledger/internal/v1/reports.proto
      - ledger/internal/v1/snapshots.proto
      - ledger/internal/v1/store_replacement.proto
    # Published names that clients were compiled with: HealthService.Check takes HealthCheckRequest. Between
    # nodes, Exchange is a stream of frames and not of requests.
    RPC_REQUEST_STANDARD_NAME:
      - ledger/v1/health_service.proto
      - ledger/v1/vault_service.proto
      - ledger/internal/v1/peer.proto
    # As above, and ReadService.WatchBlocks streams BlockAnnouncement. Between nodes, Exchange streams
    # FrameReply and Directory streams DirectoryDelta.
    RPC_RESPONSE_STANDARD_NAME:
      - ledger/v1/health_service.proto
      - ledger/v1/read_service.proto
      - ledger/v1/system_discovery_service.proto
      - ledger/v1/vault_service.proto
      - ledger/internal/v1/peer.proto
    # AdminService and VaultService create, find and delete the same vaults with the same messages.
    RPC_REQUEST_RESPONSE_UNIQUE:
      - ledger/v1/admin_service.proto
      - ledger/v1/vault_service.proto
breaking:
  # Numbers, types and JSON names are the promise; Rust names may change.
  use:
    - WIRE_JSON
