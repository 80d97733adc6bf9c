package mailbox

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Tx is a transaction of the store in which the app can post. Keys under the Box's prefix are not the app's.
type Tx struct {
	*persist.Tx
	ctx    context.Context
	box    *Box
	totals totals
	before totals
	told   []string   // receivers of posts
	posted []postedTo // in this transaction
	queued bool       // a letter waits for Next
}

type postedTo struct {
	to   mail.SenderKey
	post wire.Post
}

func (tx *Tx) load() error {
	_, err := get(tx.Tx, tx.box.key([]byte("total")), &tx.totals)
	tx.before = tx.totals
	return err
}

func (tx *Tx) save() error {
	if tx.totals == tx.before {
		return nil
	}
	return put(tx.Tx, tx.box.key([]byte("total")), &tx.totals)
}

// outbox is the state of one receiver's posts. Those from Floor+1 to Last are kept.
type outbox struct {
	Last    uint64  `cbor:"1,keyasint"`
	LastID  wire.ID `cbor:"2,keyasint"`
	Floor   uint64  `cbor:"3,keyasint"`
	FloorID wire.ID `cbor:"4,keyasint"`
	Bytes   int64   `cbor:"5,keyasint"`
}

// storedPost is a post without its contents.
type storedPost struct {
	ID      wire.ID `cbor:"1,keyasint"`
	Topic   string  `cbor:"2,keyasint,omitempty"`
	Answers wire.ID `cbor:"3,keyasint"`
	Posted  int64   `cbor:"4,keyasint"`
	Expires int64   `cbor:"5,keyasint"`
	Size    int64   `cbor:"6,keyasint"`
}

const postCost = 512 // accounted per post beside its contents

// outboxKey begins the keys of a receiver's posts.
func (b *Box) outboxKey(to mail.SenderKey) []byte {
	h := sha256.Sum256(to.Bytes())
	return b.key([]byte("post/"), h[:], []byte("/"))
}

// Post sends something to one who has a sender's key, whenever they ask for it. They need not have written before. ErrFull
// says that they have too much that they did not fetch.
func (tx *Tx) Post(to mail.SenderKey, topic string, body []byte) error {
	return tx.post(to, wire.Post{Topic: topic, Body: body})
}

// Answer posts to the sender of a letter. The client can tell which letter it answers.
func (tx *Tx) Answer(l *Letter, body []byte) error {
	return tx.post(l.Sender, wire.Post{Topic: l.Topic, Answers: wire.ID(l.ID), Body: body})
}

func (tx *Tx) post(to mail.SenderKey, p wire.Post) error {
	if to == (mail.SenderKey{}) || len(p.Topic) > mail.MaxTopic {
		return fmt.Errorf("%w: an outgoing message needs a receiver, and a topic of at most %d bytes", ErrConfig, mail.MaxTopic)
	}
	if err := tx.expire(); err != nil {
		return err
	}
	key, box := tx.box.outboxKey(to), outbox{}
	if _, err := get(tx.Tx, key, &box); err != nil {
		return err
	}
	limits, cost := &tx.box.cfg.Limits, int64(len(p.Body))+postCost
	if int64(box.Last-box.Floor) >= limits.Posts || box.Bytes+cost > limits.PostBytes+postCost || tx.totals.PostBytes+cost > limits.AllPostBytes+postCost {
		return fmt.Errorf("%w for another outgoing message: its receiver has %d unfetched messages, and all receivers together have %d bytes", ErrFull, box.Last-box.Floor, tx.totals.PostBytes)
	}
	if err := tx.remember(key, tx.box.today()); err != nil {
		return err
	}
	now := tx.box.cfg.Clock()
	p.Number, p.Posted = box.Last+1, now.Unix()
	_, _ = rand.Read(p.ID[:]) // never fails
	stored := storedPost{ID: p.ID, Topic: p.Topic, Answers: p.Answers, Posted: p.Posted, Expires: now.Add(limits.Keep).Unix(), Size: int64(len(p.Body))}
	at := append(slices.Clone(key), number(p.Number)...)
	if err := put(tx.Tx, at, &stored); err != nil {
		return err
	}
	if err := putBody(tx.Tx, at, p.Body); err != nil {
		return err
	}
	if err := tx.Put(tx.box.expiryKey(&stored, at), nil); err != nil {
		return err
	}
	box.Last, box.LastID = p.Number, p.ID
	box.Bytes += cost
	tx.totals.PostBytes += cost
	tx.told, tx.posted = append(tx.told, string(key)), append(tx.posted, postedTo{to, p})
	return put(tx.Tx, key, &box)
}

// expiryKey ends in the key of the post, which is found by it.
func (b *Box) expiryKey(p *storedPost, at []byte) []byte {
	return b.key([]byte("expiry/"), number(uint64(p.Expires)), at[len(b.cfg.Prefix):])
}

// drop deletes a receiver's posts up to one, as far as they are kept.
func (tx *Tx) drop(key []byte, box *outbox, through uint64) error {
	for ; box.Floor < min(through, box.Last); box.Floor++ {
		at, p := append(slices.Clone(key), number(box.Floor+1)...), storedPost{}
		if ok, err := get(tx.Tx, at, &p); err != nil || !ok {
			return fmt.Errorf("mailbox: outgoing message %d is missing: %w", box.Floor+1, err)
		}
		if err := remove(tx.Tx, at, p.Size); err != nil {
			return err
		}
		if err := tx.Delete(tx.box.expiryKey(&p, at)); err != nil {
			return err
		}
		box.FloorID = p.ID
		box.Bytes -= p.Size + postCost
		tx.totals.PostBytes -= p.Size + postCost
	}
	return put(tx.Tx, key, box)
}

// sweep is how many posts expire in one transaction: more than it can add, and few enough to take no time.
const sweep = 16

// expire drops old posts. Posts of one receiver go in their order, whatever the host's clock has done meanwhile.
func (tx *Tx) expire() error {
	b := tx.box
	prefix, now := b.key([]byte("expiry/")), b.cfg.Clock().Unix()
	var due [][]byte
	for key := range tx.Keys(prefix) {
		rest := key[len(prefix):]
		if len(due) == sweep || int64(binary.BigEndian.Uint64(rest)) > now {
			break
		}
		due = append(due, b.key(rest[8:]))
	}
	for _, at := range due {
		key, box := at[:len(at)-8], outbox{}
		if _, err := get(tx.Tx, key, &box); err != nil {
			return err
		}
		if err := tx.drop(key, &box, binary.BigEndian.Uint64(at[len(at)-8:])); err != nil {
			return err
		}
	}
	return nil
}

// maxBatch is how many bytes of posts go into one reply, unless a single one has more.
const maxBatch = 1 << 20

// postsAfter reads posts of a receiver that are kept and have not expired, as many as fit in a reply.
func (b *Box) postsAfter(tx *persist.Tx, key []byte, box *outbox, after uint64) (posts []wire.Post, err error) {
	now, size := b.cfg.Clock().Unix(), 0
	if after >= box.Last {
		return nil, nil
	}
	for n := max(after, box.Floor) + 1; n <= box.Last && len(posts) < wire.MaxPosts/2; n++ {
		at, p := append(slices.Clone(key), number(n)...), storedPost{}
		if ok, err := get(tx, at, &p); err != nil || !ok {
			return nil, fmt.Errorf("mailbox: outgoing message %d is missing: %w", n, err)
		}
		if size += int(p.Size); len(posts) > 0 && size > maxBatch {
			break
		}
		if p.Expires <= now && len(posts) == 0 {
			size = 0
			box.Floor, box.FloorID = n, p.ID // as it will be once it is swept
			continue
		}
		body, err := getBody(tx, at, p.Size)
		if err != nil {
			return nil, err
		}
		posts = append(posts, wire.Post{Number: n, ID: p.ID, Topic: p.Topic, Answers: p.Answers, Posted: p.Posted, Body: body})
	}
	return posts, nil
}
