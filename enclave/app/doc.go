// Package app runs an enclave app: a program whose data the owner of the machine cannot read. You write handlers for letters, which are
// encrypted messages from the app's clients:
//
//	//go:embed cluster.json
//	var cluster []byte
//
//	func main() {
//		app.Main(app.Config{Name: "shop", Cluster: cluster, Topics: map[string]app.Topic{"orders": {Handle: order}}})
//	}
//
//	func order(ctx context.Context, tx *app.Tx, l *app.Letter) error {
//		if err := tx.Put(append([]byte("order/"), l.Sender.Bytes()...), l.Body); err != nil {
//			return err
//		}
//		return tx.Answer(l, []byte("thank you"))
//	}
//
// The command 'claviger init app NAME' writes such a project with its test.
//
// An [App] exists only within [Main] or [Run], so there is no Open or New. A program that only seals data or needs a key, and keeps its own
// main function, calls [github.com/claviger/claviger.Open] instead.
//
// The package finds out where the program runs, proves to the cluster which code it is, and gets its keys. The same program runs in an SGX
// enclave (built with EGo and the tag ego), in a TDX guest, and on the simulator. The embedded cluster file decides whether the app uses real
// hardware or the simulator. A cluster of real hardware accepts no simulated enclave, and an app on real hardware accepts no simulated
// cluster. With the tag nosim, the simulator is not in the binary.
//
// # Data
//
// [App.Map], [App.Files] and [App.Seal] keep data that the host can neither read nor change. Each store has a register, which is a rollback
// counter in the cluster, so the host cannot replace a store with an older copy. Keys belong to [Config.Policy] and not to a machine, so the
// app can open its files on any machine. On real hardware, a new app needs a policy. After a rotation of the policy's keys, the
// app re-encrypts its maps with the new key version by itself.
//
// [App.Secret] returns a password or another value that people have stored for the app's policy.
//
// A handler's changes in its Tx are committed together with the letter, or not at all. To include files in that commit, use [files.FS.In].
// For SQLite databases, use Update of package enclave/files/sqlite. See [App.Files]. A handler's other changes can remain when the letter
// fails. The sender then learns that the letter may have had an effect.
//
// # Several instances
//
// With CLAVIGER_STORE, all maps and letters are in a PostgreSQL database, encrypted as on a disk. Any number of instances can then serve at
// once. A load balancer may send each request to any instance. The app's code stays the same, but mind these points:
//
//   - A handler runs again when another instance has committed first: see [Topic].
//   - [Config.Start] and [Config.Stop] run at each instance.
//   - [App.Files] returns an error, because only one process can use files.
//
// An instance that finds maps in CLAVIGER_DATA migrates them into the database when it opens them. Start that instance first, and stop all
// instances that run without CLAVIGER_STORE. The command 'claviger store move' migrates the maps of a running app.
//
// # The environment
//
// The owner of the machine sets these variables. They configure locations and addresses, and never whom the app trusts:
//
//	CLAVIGER_DATA       directory of the stores; default data
//	CLAVIGER_STORE      PostgreSQL database to use instead of that directory, so that several instances can run:
//	                    postgres://role@host:5432/database?sslmode=verify-full
//	                    Files that the URL names must be in CLAVIGER_DATA
//	CLAVIGER_LISTEN     address on which the app listens for HTTP; default 127.0.0.1:8080
//	CLAVIGER_ENDPOINTS  comma-separated addresses of the cluster's nodes, if those in the cluster file have changed
//	CLAVIGER_VSOCK      in a Nitro Enclave: each node's address, with the vsock port that the parent forwards to it:
//	                    10.0.1.10:7201=8001,10.0.2.10:7201=8002
//	CLAVIGER_NITRO_TPM  1 on an EC2 instance with SEV-SNP, to use NitroTPM instead
//	CLAVIGER_WAIT       how long to wait for a quote, the cluster and the database at startup, such as 5m; default no limit
//	CLAVIGER_PCCS       URL of a PCCS for collateral; default Intel's own service
//	CLAVIGER_PCCS_CA    the PEM text of the PCCS's certificate or of its CA, if that is not a public one
//	CLAVIGER_AMD_URL    URL of a mirror of AMD's service for certificates and revocation lists; default AMD's own
//	CLAVIGER_SIM        world file of the simulator; default claviger-dev/world.json, in this folder or above
//	CLAVIGER_MACHINE    name of the simulated machine; default the host name
//	CLAVIGER_SIM_KIND   TEE of the simulated machine: sgx, tdx, snp, azure-snp, azure-tdx, nitro-tpm or nitro; default sgx
//	CLAVIGER_SIM_TCB    out-of-date for a simulated machine that has missed an update; default up-to-date
//	CLAVIGER_SIM_COLLATERAL_AGE
//	                    age of the collateral that the simulated host provides, such as 960h
//
// EGo passes on only the variables that enclave.json lists. The app takes no arguments except --help, which prints this list.
package app
