// Package cli contains what all binaries of the project share. It runs a cobra command tree against given streams, prints
// results as text or as JSON, and turns errors into messages and exit codes.
//
// The exit code is 0 for success, 1 for a refusal or failure, 2 for wrong usage, and 3 for a daemon that must not be restarted.
// Only results go to standard output. Errors go to standard error, with --json as one object {"error", "exit", "code", "stage",
// "reason", "failures"}.
package cli
