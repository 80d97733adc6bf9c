// Package packages tests the packages for Python and Node against a real agent, and 'claviger dev -- COMMAND'.
//
// cases_test.go has the one list of cases, which also runs against the root package. The tutorials are in integration/manual.
package packages
