//go:build aot

package aot

// Linked reports whether this build has the translation.
const Linked = true

// A compiler error in the next line means that the generated code is missing.
var generated = runGoGenerateInThisPackage
