//go:build !aot

package aot

// Linked reports whether this build has the translation.
const Linked = false

var generated bindings
