// Package mailbox gives an enclave app an inbox and an outbox in its encrypted store:
//
//	box, err := mailbox.New(mailbox.Config{Identity: identity, Store: store, Topics: map[string]mailbox.Topic{"orders": {Handle: order}}})
//	err = box.Deliver(ctx, letter, answer) // for each letter that arrives, from any transport
//
// Package enclave/app contains such a Box, and enclave/webhost serves one over HTTP. Clients use enclave/webhost/client.
//
// In the API, a [Letter] is an end-to-end encrypted message from a client, and a post is an outgoing message from the app to
// a client.
//
// # Messages
//
// A [Box] accepts each message once, in the order in which its sender sent it. Accepting a message and processing it are one
// transaction of the store. Each topic processes messages in one of three ways:
//
//   - [Topic.Handle] runs in that transaction.
//   - [Topic.Stream] reads messages that may be larger than memory.
//   - If neither is set, messages are queued until the app processes them with [Box.Next] and [Letter.Acknowledge].
//
// Messages that arrive together can share one commit; see [Topic.Grouped]. Each sender gets its reply once that commit is
// durable.
//
// The app can respond immediately or much later. [Tx.Answer] and [Tx.Post] keep a post in the store until its receiver has
// fetched it, for days and across restarts of both sides. Clients fetch their posts with authenticated messages, so nobody
// else can read or delete them.
//
// # What the host can do
//
// The host can drop messages, or deliver them late or twice. It cannot read, change, reorder or forge messages and posts. If it
// rolls back the store, clients detect that with their next message or poll, because each side names the last message and post
// that it knows ([wire.Forked], [wire.Gap]). A persist.Register detects a rollback earlier.
//
// # Several instances
//
// Boxes in several processes can share a store that is in a [persist.Table]. Each message can go to any of them. A function
// that runs in a transaction is then run again if another process commits first.
//
// # Limits
//
// [Limits] bounds everything that is stored. Posts that are not fetched expire. The records of senders that have long been
// inactive are evicted to make space for others, and their old messages still cannot be replayed. Unknown senders can occupy
// all of this space for several days. So if you know your senders, allow only them with [Config.Senders].
package mailbox
