// Package integration has no code. Its folders are the suites that test the project as a whole, and CONTRIBUTING.md lists them. The
// folder internal has the fixtures that several suites share. They build on internal/testing/harness.
package integration
