// Package tsm gets evidence from the kernel of a confidential VM.
//
// Linux has one interface for the guests of all vendors, configfs-tsm. A [Provider] describes the vendor's driver, and [Reports] requests
// reports from it. If the kernel cannot produce reports, the error is a [Fault], which names the missing prerequisite and how to fix it.
//
// All calls go through the [Kernel] interface, so that tests can substitute a fake.
package tsm
