// Package client exchanges end-to-end encrypted messages with an enclave app, without trusting any intermediary:
//
//	c, err := client.Open(ctx, client.Options{
//		Cluster: "cluster.json", URL: "https://shop.example.org", App: "shop", Policy: "POLICY:<id>", Sender: "me.sender",
//	})
//	answer, err := c.Call(ctx, "orders", []byte("two chairs"))  // sends, and waits for the app's answer
//	post, err := c.Next(ctx)                                    // anything else that the app has posted, at any time
//
// A message from the client to the app is called a letter. A message from the app to the client is called a post, and the app
// keeps it until the client has fetched and acknowledged it.
//
// The app uses package enclave/app. [Open] asks the cluster for the app's public key, whose private key only the policy's code
// can get, and the client encrypts letters to it.
//
// [New] needs no cluster. Before such a client encrypts anything, it verifies evidence that covers a fresh challenge. The
// evidence must be genuine, come from the code in [Config], and bind the key that the client encrypts to.
//
// # Errors
//
// A [Refused] comes from the enclave, and means that the letter had no effect. It matches [ErrBusy] if the app may accept the same
// letter later. [ErrUnknown] means that the app may have accepted the letter, and [Client.Taken] finds out whether it did. A
// [Problem] comes from the untrusted host, and proves nothing.
//
// # State
//
// The client numbers its letters, and remembers the last post that it has processed. It passes this state to [Config.Save] before
// it sends a letter, and continues from it after a restart. So client and enclave notice if the other one was rolled back
// ([ErrRolledBack], [ErrStale]). The state is not secret, but the sender's key is. Keep the two together.
//
// # Another transport
//
// A [Host] only transports bytes. Implement it to reach the app's mailbox in any other way than HTTP.
package client
