// Package claviger seals data in an enclave or a confidential VM, so that the same program can open it on any other machine.
//
//	//go:embed claviger.json
//	var pin embed.FS
//
//	keys, err := claviger.Open(ctx, pin, "orders")
//	blob, err := keys.Seal(ctx, data, nil)
//	data, err = keys.Unseal(ctx, blob, nil)
//
// The keys come from a Claviger cluster, which verifies the program's attestation against a policy. They belong to that policy, and
// not to a processor. So a blob still opens after a move to another machine, in a later build that the policy allows, after a key
// rotation, and after a recovery of the cluster. The package writes no files.
//
// The same source runs in an SGX enclave under EGo, in a confidential VM, and on a simulator that needs no special hardware:
//
//	claviger dev                # runs a simulated cluster
//	claviger init seal orders   # in another terminal: writes a policy, a pin, and a program with its test
//	cd orders && go run . 'two chairs'
//
// # What sealing protects
//
// The host cannot read, change or forge a blob, unless it has a revoked build's key of a version that is not disabled yet.
// It can delete a blob or replay an older one, and it sees a blob's size, policy and
// key name. Data that must not be rolled back, such as a balance, belongs in a state: see [Keys.UpdateState].
//
// # Key pairs
//
// Anybody can encrypt a file to the program with age, and any JWT library verifies its signatures. Both follow a rotation by themselves.
//
//	order, err := keys.Decrypt(ctx, "inbox", file)
//	receipt, err := keys.Sign(ctx, "receipts", []byte(`{"order": 7}`))
//
// # The pin
//
// The pin is a small public file that names the cluster, the policy, and the oldest epoch and node policy to trust. This command
// prints it:
//
//	claviger policy show acme/orders --pin >claviger.json
//
// A host that could choose the pin could read everything that is sealed afterwards. So [Open] takes an [embed.FS], which only the
// compiler can fill, and the pin is measured with the program. In a VM, the program must be part of the measured image.
//
// A pin of a simulated cluster protects nothing. Build for production with the tag ego (for EGo) or nosim (for a VM). Both leave the
// simulator out, and make Open refuse such a pin. A generated program has one pin for each case, and in a clone 'claviger init seal .'
// writes that for development. A unit test needs no pin, because apptest.Keys starts a simulated cluster for it.
//
// # Rotations, outages and revocations
//
// A blob names the version of its key. Sealing uses the newest version, and needs an answer from the cluster that is at most one
// second old. So a program cannot seal during an outage, unless its pin has seal_offline. Unsealing needs the cluster only to fetch a key. The package promises:
//
//   - A key that was in use keeps unsealing for at least 30 minutes of an outage. After an hour, the keys are dropped.
//   - A revoked build that reaches the cluster stops sealing and unsealing within 10 seconds. A host can delay that by causing an outage.
//   - Requests to the cluster do not grow with the number of bad blobs, so you can unseal untrusted input.
//   - Every change of state is logged once, and [Keys.Ready] reports it.
//
// A rotation changes no blob. To finish one, seal the blobs again with the help of [Keys.Outdated].
//
// A call that needs the cluster tries all nodes until its context ends. Give it a deadline to get [ErrUnavailable] instead of waiting.
//
// # The environment
//
// The host can set these variables. None of them changes whom the program trusts. EGo passes on only those that enclave.json lists.
//
//	CLAVIGER_ENDPOINTS    comma-separated addresses of the nodes, if those in the pin have changed
//	CLAVIGER_WAIT         how long Open waits for a quote and the cluster, such as 5m; default until its context ends
//	CLAVIGER_PCCS         URL of a PCCS for collateral; default Intel's own service
//	CLAVIGER_PCCS_CA      the PEM text of the PCCS's certificate or of its CA, if that is not a public one
//	CLAVIGER_AMD_URL      URL of a mirror of AMD's service, which Open needs on SEV-SNP if the host supplies no certificates
//	CLAVIGER_VSOCK        in a Nitro Enclave: each node's address and vsock port, as in 10.0.1.10:7201=8001
//	CLAVIGER_NITRO_TPM    1 on an EC2 instance with SEV-SNP, to use NitroTPM instead
//
// These apply only with a simulated pin:
//
//	CLAVIGER_SIM          world file of the simulator; default claviger-dev/world.json, in this folder or above
//	CLAVIGER_MACHINE      name of the simulated machine; default the host name
//	CLAVIGER_SIM_KIND     its TEE: sgx, tdx, snp, azure-snp, azure-tdx, nitro-tpm or nitro; default sgx
//	CLAVIGER_SIM_VERSION  the build; the simulator measures this and the name in Open instead of the code; default 1
//
// # Which package for which job
//
//   - Seal blobs and files, keep a small state without rollback, get a key for another library or an attestation token, sign, or exchange files that are encrypted with age: this package.
//   - Do the same from another language: 'claviger agent -- PROGRAM'.
//   - Write a service with rollback-protected storage and end-to-end encrypted requests: [github.com/claviger/claviger/enclave/app].
//   - Test either kind of program against moves, upgrades and outages: [github.com/claviger/claviger/enclave/app/apptest].
//   - Call such a service: [github.com/claviger/claviger/enclave/webhost/client].
//   - Call a confidential function: [github.com/claviger/claviger/enclave/functions/client].
//   - Verify a quote, and check it against a constraint: [github.com/claviger/claviger/attest] and [github.com/claviger/claviger/policy].
//   - Use the cluster's API directly, and manage key versions yourself: [github.com/claviger/claviger/kds/client].
package claviger
