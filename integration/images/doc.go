// Package images builds the recipes of deploy/image, and boots them in QEMU with OVMF and swtpm. It exports nothing.
//
//	bash .ci/release images guests compose disks                # installs the tools, and runs all tests
//	CLAVIGER_IMAGES=/var/tmp/images bash .ci/release images     # keeps the images for the next run
//	CLAVIGER_IMAGES=/var/tmp/images CLAVIGER_TEST_ALL=1 go test -v -timeout 60m -run NAME ./integration/images
//
// With -args -walk.parts=wave, TestImagesFromBootstrapToRestore runs only that part after the bootstrap.
// With -args -disk.parts=check,measure, TestDiskCopy runs only those parts, on the disks that its last run has left.
//
// The tests need root, and skip without $CLAVIGER_IMAGES. That folder also gets the consoles of all machines, below logs.
// TestComposeGuest and TestDiskCopy also need the git history, from which they build earlier releases.
//
// Each test has a network namespace of its own, which no packet can leave. Its DHCP server answers as Google's does, with a mask of 32
// bits and routes in option 121. Machines in the shape of EC2 get the answers of a VPC. 'claviger guest' builds inside such a
// namespace, so its test provides a proxy for Debian's archive, and a registry with images that it makes from Debian's packages.
//
// The emulator has no TEE. Where one is needed, the image has the simulated twin of its daemon, and is the same otherwise. The
// simulator makes up its measurements, so the tests compare the registers of a real boot separately, in the TPM.
package images
