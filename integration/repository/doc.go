// Package repository checks rules for the source tree: which package may import which, what each daemon may link, which versions the
// nested modules require, and that the audit pages name existing files and tests.
//
// The import rules are a table with one line for each package. A package that is missing from it fails the test, so every new package
// comes with a decision about its dependencies.
package repository
