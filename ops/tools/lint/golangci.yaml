version: "2"
run:
  relative-path-mode: gomod
  allow-parallel-runners: true
linters:
  default: none
  enable: [errcheck, govet, ineffassign, lll, staticcheck, unused]
  settings:
    errcheck:
      exclude-functions: ["(*database/sql.Tx).Rollback", "(*github.com/cespare/xxhash/v2.Digest).Write"]
    lll:
      line-length: 120
      tab-width: 4
    staticcheck:
      # The defaults of the staticcheck command.
      checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -ST1023]
  exclusions:
    presets: [std-error-handling]
    rules:
      - path: _test\.go$|^ops/test/
        linters: [errcheck]
      # As in the guides. A lock that is not released expires.
      - path: ^ops/examples/
        source: defer grant\.Release
        linters: [errcheck]
formatters:
  enable: [gofmt]
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
