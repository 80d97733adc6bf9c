// Package awsnitro gives a process on AWS its evidence: an attestation document that AWS signs.
//
//	tee, err := awsnitro.OpenInstance(awsnitro.Config{}) // or OpenEnclave
//	document, err := tee.Quote(ctx, reportData)
//
// An EC2 instance gets the document from its NitroTPM, through /dev/tpm0. A Nitro Enclave gets it from /dev/nsm. Both
// devices accept the same request.
//
// A document does not show which machine requested it. So the host of another kind of guest could emulate such a device,
// and relay the documents of an instance of its own. OpenInstance and OpenEnclave therefore fail in guests of TDX, SEV-SNP
// and Hyper-V. See enclave/DESIGN.md.
//
// This package has not run on AWS. Its tests use swtpm, and fakes of AWS's command and of /dev/nsm.
package awsnitro
