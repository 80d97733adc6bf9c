// Package seal encrypts single blobs, such as files, rows and tokens. The same code opens them on every machine:
//
//	box, err := seal.New(seal.Config{Keys: client, Constraints: []string{"POLICY:<id>"}})  // once; client is a *client.Client of kds/client
//
//	sealed, err := box.Seal(ctx, plaintext, additionalData)   // was: ecrypto.SealWithProductKey(plaintext, additionalData)
//	plaintext, err = box.Unseal(ctx, sealed, additionalData)  // was: ecrypto.Unseal(sealed, additionalData)
//
// It replaces EGo's package ecrypto, whose keys belong to one processor. [Unique] and [Product] return the constraints for the
// two kinds of keys in ecrypto. A policy, as above, also lets in later builds that people approve: see docs/how-to/policies.md.
//
// [Sealer.Writer] and [Sealer.Reader] are for data that does not fit in memory.
//
// A blob names its key in plain text: cluster, constraint, name and version. So Unseal asks for the right key, also after a
// rotation, and [Inspect] shows which one a file needs. Unseal opens only blobs of constraints in [Config]. Otherwise anybody
// could make a policy that lets this code in, and give it their own blobs.
//
// The host cannot read or change a blob, or make one. It can put back an older one, and it sees the size.
package seal
