// Package persisttest is not part of the supported API, and can change in any release.
//
// It provides fakes for tests of package persist and of its users: an in-memory file layer that fails and crashes
// on demand, and an in-memory rollback register. Do not link it into a shipped binary.
package persisttest
