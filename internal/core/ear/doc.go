// Package ear is the part of package attest/ear that appraises evidence and issues results. That package has the documentation and
// the tests. The key node imports only this part, because it verifies no results.
package ear
