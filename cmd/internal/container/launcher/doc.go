// Package launcher runs one container of a guest with crun. It works only on Linux, as root, and in a mount namespace of its own.
// See ../DESIGN.md.
package launcher
