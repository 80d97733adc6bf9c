// Package mailbox gives an enclave app an inbox and an outbox in its encrypted store:
//
//	box, err := mailbox.New(mailbox.Config{Identity: identity, Store: store, Topics: map[string]mailbox.Topic{"orders": {Handle: order}}})
//	err = box.Deliver(ctx, letter, answer) // for each letter that arrives, from any transport
//
// Package enclave/app contains such a box, and enclave/webhost connects one to HTTP. Clients write with enclave/webhost/client.
//
// # Letters
//
// A [Box] takes each letter once, in the order of its sender. Taking the letter and acting on it is one transaction of the
// store. Each topic takes letters in one of three ways:
//
//   - [Topic.Handle] runs in that transaction.
//   - [Topic.Stream] reads letters that are larger than memory.
//   - Without both, letters wait until the app asks for them with [Box.Next] and [Letter.Acknowledge].
//
// Letters that arrive together can share one commit: see [Topic.Grouped]. Each sender gets its answer when that commit is confirmed.
//
// The app can answer at once or much later. [Tx.Answer] and [Tx.Post] keep a post in the store until its receiver has it, for
// days, and through restarts of both sides. Clients ask for their posts with their own letters, so nobody else can get or
// delete them.
//
// # What the host can do
//
// The host can lose letters, or deliver them late or twice. It cannot read, change, reorder or invent letters and posts. If it
// puts back an older copy of the store, clients notice that with their next letter or question, because both sides name the
// last one that they know ([wire.Forked], [wire.Gap]). A persist.Register reveals it earlier.
//
// # Several instances
//
// Boxes in several processes can share a store that is in a [persist.Table]. Each letter can go to any of them. Functions that act in a
// transaction run again then, when another process has committed first.
//
// # Limits
//
// [Limits] bound everything that is kept. Posts that nobody fetches expire. Senders that are silent for long make room for
// others, and their old letters still cannot be replayed. Unknown senders can fill this room for some days. So name the senders
// in [Config.Senders] if you know them.
package mailbox
