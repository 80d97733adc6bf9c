// Package inputstest checks that docs/reference/host-inputs.md classes every setting, flag and variable of the code that runs
// in a TEE. It has only tests.
package inputstest
