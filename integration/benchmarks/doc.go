// Package benchmarks measures key nodes and the agent as processes, often beside Vault. docs/reference/benchmarks.md has the commands and
// the results. A benchmark that needs the fixtures of another suite is in that suite.
package benchmarks
