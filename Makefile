# A few obvious targets; everything here is also a plain go command.

.PHONY: build release repeat test test-long test-release race vet demo ci ci-release clean

.DEFAULT_GOAL := build

# The tests share their compiled packages with the scripts in .ci.
test test-long test-release vet: export GOFLAGS := $(shell go env GOFLAGS) -trimpath
test test-long test-release vet: export GOTOOLCHAIN := $(shell sed -n 's/^toolchain=\([^ ]*\).*/\1/p' deploy/release)

build:
	go build -o bin/ ./cmd/...

# Binaries that everybody can build again, into dist; see docs/how-to/install.md.
release:
	deploy/release

repeat:
	deploy/repeat

# The three tiers of tests; see CONTRIBUTING.md. Many tests wait, so four packages run at a time.
test:
	go test -vet=off -p 4 ./...

test-long:
	go run ./internal/testing/testtier/tier long

test-release:
	go run ./internal/testing/testtier/tier release

race:
	bash .ci/release race

vet:
	go vet ./...
	go vet -tags ego ./...

demo:
	go run ./cmd/claviger demo

ci:
	bash .ci/run

ci-release:
	bash .ci/release

clean:
	rm -rf bin dist
