// Package measure computes the measurement registers that a machine's evidence will contain, from the files that the
// machine boots. It also explains the registers of a machine that has booted.
//
// ParseLog reads the event log of a TPM or of a TDX guest. Replay returns the register values that a log produces, and
// Explain finds the event that caused an unexpected value. ParseNitroLog reads the PCR bank that AWS signs for an EC2
// instance.
//
// The package does no I/O, and verifies nothing. A log is only a claim by the machine that wrote it, until its replayed
// registers have been found equal to those of verified evidence.
package measure
