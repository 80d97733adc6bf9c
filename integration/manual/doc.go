// Package manual runs the commands of the README, the tutorials, the guides and the examples, and compares the results with what the
// pages promise. It also checks the links between pages.
//
// transcript_test.go describes the notation of pages that show their output. guides_notation_test.go describes how the guides on
// recovery, rotation and backups are read.
package manual
