// Package aws rehearses docs/how-to/aws.md with the genuine OpenTofu, AWS provider and AWS CLI. It exports nothing.
//
//	bash .ci/release aws                                    # installs the tools, and prints the transcript
//	CLAVIGER_AWS_TOOLS=/var/tmp/aws bash .ci/release aws    # keeps the tools for the next run
//
// The tests skip without $CLAVIGER_AWS_TOOLS. testdata/stand-ins.txt lists what stands in for what.
//
// The reader's machine and each instance have a network namespace with only a loopback device, so no packet can leave. The test
// relays TCP connections between them, if the security groups allow that.
package aws
