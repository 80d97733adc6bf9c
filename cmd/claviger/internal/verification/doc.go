// Package verification verifies evidence from files for the commands. Its flags select the root of trust, the time and the
// collateral, and a [Judge] turns a quote into a [Verdict].
package verification
