//go:build unix

// Package signingtest is a randomised test of "what was revoked stays revoked". It generates sequences of commands and
// failures, and plays them against real key nodes, in one process and in fake time. A model that shares no code with
// the product checks four properties:
//
//  1. Nothing that a signer has seen removed returns with that signer's signature, unless they have asked for it and
//     were warned. While a removal that they have signed is not in force, they sign no rotation, and get a warning
//     with every other signature.
//  2. Every restore closes the policies, except the first after a planned stop, which changes nothing. That holds although the
//     host lies: it puts back old disks, hides the lag of a survivor, offers an older snapshot, and replays a planned stop.
//  3. Owners are never locked out. Those who follow the guide and the printed advice reach a confirmed policy, after which no
//     approver is blocked, and no workload waits. 'repair' exits with 0 only if none of its key's policies is closed.
//  4. After every step, each build that a policy has ever named asks for keys of every version, a register, the secret, a
//     certificate and a token. It obtains only what the true history allows, or what approvers have knowingly signed since.
//     No policy reopens without an acknowledged removal, and no removed approver changes one. limits_test.go has all exceptions.
//
// The model reduces a policy to a set of rights (model_test.go). It finds signatures in the cluster and in the
// journals, so it does not depend on what a command claims to have signed. properties_test.go has the first two
// properties, advice_test.go the third, and truth_test.go the fourth. names_test.go checks the names of builds.
//
// # Running
//
// -signing.seed and -signing.seeds select a range of sequences. With -v, the test prints how many had a loss, a repair,
// a refusal and other events. The first sequence with each kind of violation is shrunk to a script. This command
// replays one, and prints every command with its output:
//
//	CLAVIGER_TEST_ALL=1 go test ./cmd/claviger/internal/signingtest -v -run TestSequences -args \
//		-signing.replay 'start threshold=2; revoke build=sgx1 by=alice; restore; rotate by=alice'
//
// The generator reacts to the cluster's state, so a seed can give another sequence after the product has changed. Keep
// the script of a corrected fault in testdata.
//
// # Steps
//
//	start [nodes=3] [early] EDITS       create the cluster, the policy and a snapshot
//	start [blog]                        also create a second policy
//	start upgraded                      restore the cluster of testdata/upgraded.zip, in which policies did not close
//	allow, revoke build=B               change one entry, such as sgx2 or tdx1@fw2
//	allow name=N, revoke byname         also name the build, or revoke all images that have its name
//	propose, apply [from=C] EDITS       submit a commit's file, or the current one; see document.withEdits
//	commit as=C                         remember the current file
//	approve, reject [pick=N]            answer a waiting proposal
//	rotate, disable, enable, retire     change the key versions
//	put, delete                         change the secret
//	publish                             publish a guest with an edited file of variables
//	look                                list what is waiting, which saves the history
//	follow [pick=N]                     run a command that a message has printed
//	midnight                            let the statements expire that were signed with the word "short"
//	forget by=P                         lose a journal
//	snapshot, backup                    take a snapshot, or copy the nodes' disks
//	down node=S                         cut the power of one node
//	stop node=S                         stop one node cleanly, so that it gives up its vote
//	return node=S                       start a node again
//	lag                                 cut off a follower, which then survives the next restore
//	restore [planned]                   cut the power of all nodes, or run 'cluster stop', and restore the cluster
//	restore [S=gone|old|damaged]        the disk is lost, is the copy of the step backup, or has a zeroed sector
//	restore [S=stopped]                 the disk is as the previous planned stop has left it
//	restore [folder=old] [memory=old]   so is the operator's folder, or KEY.epochs and the journal; also memory=gone
//	restore [snapshot=first]            the operator gets the oldest snapshot
//	repair [all] [started]              run 'repair' once for each key; without the policy's name, or with --all-started
//	repair [terminal|script]            at a terminal, until it waits; or never at one, even without a journal
//	recover [answer=repeat|skip]        repeat it until it succeeds, answer the questions, and do the tasks
//	recover [excuse] [without=W]        also excuse those who are missing, or do without a writer
//	recover [leave]                     stop as soon as the policy is confirmed
//	excuse [only]                       excuse keys, for all policies or for this one
//	forge [change EDITS]                removed approvers sign a list or a change without the commands
//	confirm                             run 'policy registers --confirm'
//	settle                              check the third property
//
// The option by=alice,bob names the signers, and journals=carol adds other journals to a restore or a repair. The word blog
// selects the second policy.
//
// # What the model leaves out
//
// There is one operator, each policy has one secret, and commands never overlap. The workloads store nothing; package
// modeltest covers stores.
package signingtest
