// Package sim simulates machines with SGX and TDX, and enclaves on them, under the simulated Intel of package simpki.
//
// A World is one simulated Intel with its machines. Its file holds a seed. Every process that opens the file sees the same
// root of trust, the same machines and, on a given day, the same collateral. So a cluster of separate processes can attest
// itself. A Machine is one platform with its own identity and sealing keys. An Image is a program to launch on it. As on
// hardware, the measurements are hashes of the image. Machine.Launch returns an enclave.TEE.
//
// Every machine can also run AMD SEV-SNP guests, VMs on Azure, and AWS's instances and enclaves. Image.Kind selects which.
// An AWS attestation document carries the world's time, and expires after three hours.
//
// A world has a history of changes that callers make: Intel publishes a TCB evaluation, the date advances, or a provider
// updates the firmware of VMs, which changes their measurements (World.UpdateVMFirmware).
//
// The production code verifies evidence from this package, but only under the simulated root. Anyone with the world file can
// create any evidence and derive any sealing key, so the simulator protects nothing. The production daemons do not link this
// package.
package sim
