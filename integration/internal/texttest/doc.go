// Package texttest reads and edits texts, and fails the test if an expected part is missing.
package texttest
