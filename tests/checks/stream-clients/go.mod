module sluice/ci/stream-clients

go 1.27.0

require github.com/r3labs/sse/v2 v2.10.0

require (
	golang.org/x/net v0.65.0 // indirect
	gopkg.in/cenkalti/backoff.v1 v1.1.0 // indirect
)
