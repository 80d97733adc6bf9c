// Package seal encrypts single blobs, such as files, rows and tokens. The same code opens them on every machine.
//
// Most programs should call [github.com/claviger/claviger.Open], which also finds the TEE, connects to the cluster and follows
// rotations. Use this package if you have your own client, or need a constraint other than a policy:
//
//	box, err := seal.New(seal.Config{Keys: client, Constraints: []string{"POLICY:<id>"}})  // once; client is a *client.Client of kds/client
//
//	sealed, err := box.Seal(ctx, plaintext, additionalData)   // was: ecrypto.SealWithProductKey(plaintext, additionalData)
//	plaintext, err = box.Unseal(ctx, sealed, additionalData)  // was: ecrypto.Unseal(sealed, additionalData)
//
// It replaces EGo's package ecrypto, whose keys belong to one processor. [Unique] and [Product] return the constraints for the
// two kinds of keys in ecrypto. A policy, as above, also allows later builds that its approvers accept: see docs/how-to/policies.md.
//
// [Sealer.Writer] and [Sealer.Reader] are for data that does not fit in memory.
//
// A blob names its key in plain text: cluster, constraint, name and version. So Unseal requests the right key, even after a
// rotation, and [Inspect] shows which key a file needs. Unseal opens only blobs whose constraint is listed in [Config]. Otherwise
// an attacker could create a policy that allows both this code and their own, and use it to forge blobs.
//
// The host cannot read, change or forge a blob. It can replace a blob with an older one, and it sees the size.
package seal
