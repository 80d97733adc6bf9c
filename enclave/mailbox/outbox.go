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

// Tx is a transaction of the store in which the app can also add posts, which are outgoing messages to clients. The app must not
// use keys under the Box's prefix.
type Tx struct {
	*persist.Tx
	ctx            context.Context
	box            *Box
	totals         totals
	loadedTotals   totals     // totals at the start of the transaction
	postedOutboxes []string   // keys of the outboxes that have new posts
	posted         []postedTo // the new posts
	queued         bool       // the transaction has queued a message for Next
}

type postedTo struct {
	to   mail.SenderKey
	post wire.Post
}

func (tx *Tx) loadTotals() error {
	_, err := getRecord(tx.Tx, tx.box.key([]byte("total")), &tx.totals)
	tx.loadedTotals = tx.totals
	return err
}

func (tx *Tx) saveTotals() error {
	if tx.totals == tx.loadedTotals {
		return nil
	}
	return putRecord(tx.Tx, tx.box.key([]byte("total")), &tx.totals)
}

// outbox is the state of one receiver's posts. The posts numbered Floor+1 to Last are stored, and earlier ones have been deleted.
type outbox struct {
	Last    uint64  `cbor:"1,keyasint"`
	LastID  wire.ID `cbor:"2,keyasint"`
	Floor   uint64  `cbor:"3,keyasint"`
	FloorID wire.ID `cbor:"4,keyasint"`
	Bytes   int64   `cbor:"5,keyasint"`
}

// storedPost is the record of a post. Its contents are stored separately.
type storedPost struct {
	ID      wire.ID `cbor:"1,keyasint"`
	Topic   string  `cbor:"2,keyasint,omitempty"`
	Answers wire.ID `cbor:"3,keyasint"`
	Posted  int64   `cbor:"4,keyasint"`
	Expires int64   `cbor:"5,keyasint"`
	Size    int64   `cbor:"6,keyasint"`
}

const postCost = 512 // bytes counted for each post, in addition to its contents

// outboxKey returns the key of a receiver's outbox, which is also the prefix of the keys of its posts.
func (b *Box) outboxKey(to mail.SenderKey) []byte {
	h := sha256.Sum256(to.Bytes())
	return b.key([]byte("post/"), h[:], []byte("/"))
}

// postKey returns the key of the post with the given number in an outbox.
func postKey(outboxKey []byte, number uint64) []byte {
	return append(slices.Clone(outboxKey), encodeUint64(number)...)
}

// Post stores a message for the client with the given sender key, which gets it when it next polls. The client need not have sent
// a message before. Post returns ErrFull if too many posts, or too many bytes, have not been fetched.
func (tx *Tx) Post(to mail.SenderKey, topic string, body []byte) error {
	return tx.addPost(to, wire.Post{Topic: topic, Body: body})
}

// Answer posts a response to the sender of l. The client can see which of its messages the post responds to.
func (tx *Tx) Answer(l *Letter, body []byte) error {
	return tx.addPost(l.Sender, wire.Post{Topic: l.Topic, Answers: wire.ID(l.ID), Body: body})
}

func (tx *Tx) addPost(to mail.SenderKey, p wire.Post) error {
	if to == (mail.SenderKey{}) || len(p.Topic) > mail.MaxTopic {
		return fmt.Errorf("%w: an outgoing message needs a receiver, and a topic of at most %d bytes", ErrConfig, mail.MaxTopic)
	}
	if err := tx.expirePosts(); err != nil {
		return err
	}

	key := tx.box.outboxKey(to)
	var ob outbox
	if _, err := getRecord(tx.Tx, key, &ob); err != nil {
		return err
	}
	cost := int64(len(p.Body)) + postCost
	if err := tx.checkPostLimits(&ob, cost); err != nil {
		return err
	}
	if err := tx.recordUse(key, tx.box.currentDay()); err != nil {
		return err
	}

	now := tx.box.cfg.Clock()
	p.Number = ob.Last + 1
	p.Posted = now.Unix()
	_, _ = rand.Read(p.ID[:]) // never fails
	expires := now.Add(tx.box.cfg.Limits.Keep).Unix()
	if err := tx.storePost(postKey(key, p.Number), &p, expires); err != nil {
		return err
	}

	ob.Last = p.Number
	ob.LastID = p.ID
	ob.Bytes += cost
	tx.totals.PostBytes += cost
	tx.postedOutboxes = append(tx.postedOutboxes, string(key))
	tx.posted = append(tx.posted, postedTo{to, p})
	return putRecord(tx.Tx, key, &ob)
}

// checkPostLimits returns ErrFull if a post of the given cost does not fit into the outbox ob. The byte limits are raised by one
// postCost, so that a single post can have exactly as many bytes as a limit allows.
func (tx *Tx) checkPostLimits(ob *outbox, cost int64) error {
	limits := &tx.box.cfg.Limits
	unfetched := ob.Last - ob.Floor
	receiverFull := int64(unfetched) >= limits.Posts || ob.Bytes+cost > limits.PostBytes+postCost
	storeFull := tx.totals.PostBytes+cost > limits.AllPostBytes+postCost
	if receiverFull || storeFull {
		return fmt.Errorf("%w for another outgoing message: its receiver has %d unfetched messages, and all receivers together have %d bytes",
			ErrFull, unfetched, tx.totals.PostBytes)
	}
	return nil
}

// storePost writes a post's record, its contents, and its entry in the expiry index. expires is a Unix time.
func (tx *Tx) storePost(key []byte, p *wire.Post, expires int64) error {
	stored := storedPost{
		ID:      p.ID,
		Topic:   p.Topic,
		Answers: p.Answers,
		Posted:  p.Posted,
		Expires: expires,
		Size:    int64(len(p.Body)),
	}
	if err := putRecord(tx.Tx, key, &stored); err != nil {
		return err
	}
	if err := putBody(tx.Tx, key, p.Body); err != nil {
		return err
	}
	return tx.Put(tx.box.expiryKey(&stored, key), nil)
}

// getPost reads the record of a post that must exist. The post's number is only used in errors.
func getPost(tx *persist.Tx, key []byte, number uint64) (storedPost, error) {
	var p storedPost
	found, err := getRecord(tx, key, &p)
	if err != nil {
		return p, fmt.Errorf("mailbox: reading outgoing message %d: %w", number, err)
	}
	if !found {
		return p, fmt.Errorf("mailbox: outgoing message %d is missing", number)
	}
	return p, nil
}

// expiryKey returns the key of a post's entry in the expiry index. It consists of the expiry time and the post's own key.
func (b *Box) expiryKey(p *storedPost, key []byte) []byte {
	return b.key([]byte("expiry/"), encodeUint64(uint64(p.Expires)), key[len(b.cfg.Prefix):])
}

// deletePosts deletes the posts up to and including lastNumber from the outbox under key, and stores the updated outbox.
func (tx *Tx) deletePosts(key []byte, ob *outbox, lastNumber uint64) error {
	for ; ob.Floor < min(lastNumber, ob.Last); ob.Floor++ {
		recordKey := postKey(key, ob.Floor+1)
		p, err := getPost(tx.Tx, recordKey, ob.Floor+1)
		if err != nil {
			return err
		}
		if err := deleteWithBody(tx.Tx, recordKey, p.Size); err != nil {
			return err
		}
		if err := tx.Delete(tx.box.expiryKey(&p, recordKey)); err != nil {
			return err
		}
		ob.FloorID = p.ID
		ob.Bytes -= p.Size + postCost
		tx.totals.PostBytes -= p.Size + postCost
	}
	return putRecord(tx.Tx, key, ob)
}

// maxExpiriesPerCall is how many expired posts one call of expirePosts looks up. Each new post triggers one call, so posts can expire
// faster than they are added, and each call stays cheap.
const maxExpiriesPerCall = 16

// expirePosts deletes expired posts. With each one, it deletes all earlier posts of the same receiver. So posts are deleted in
// order, however the host has set its clock in the meantime.
func (tx *Tx) expirePosts() error {
	b := tx.box
	prefix := b.key([]byte("expiry/"))
	now := b.cfg.Clock().Unix()
	var due [][]byte // keys of posts
	for key := range tx.Keys(prefix) {
		rest := key[len(prefix):] // the expiry time in 8 bytes, and the post's key
		if len(due) == maxExpiriesPerCall || int64(binary.BigEndian.Uint64(rest)) > now {
			break
		}
		due = append(due, b.key(rest[8:]))
	}

	for _, key := range due {
		// A post's key is the key of its outbox, followed by its number in 8 bytes.
		outboxKey := key[:len(key)-8]
		number := binary.BigEndian.Uint64(key[len(key)-8:])
		var ob outbox
		if _, err := getRecord(tx.Tx, outboxKey, &ob); err != nil {
			return err
		}
		if err := tx.deletePosts(outboxKey, &ob, number); err != nil {
			return err
		}
	}
	return nil
}

// Limits on the posts in one reply. A single post may exceed maxReplyPostBytes.
const (
	maxReplyPostBytes = 1 << 20
	maxReplyPosts     = wire.MaxPosts / 2
)

// postsAfter returns the posts of an outbox with numbers above afterNumber, as many as fit into a reply. It skips expired
// posts at the beginning, and advances ob.Floor past them. That changes only ob; expirePosts deletes those posts later.
func (b *Box) postsAfter(tx *persist.Tx, key []byte, ob *outbox, afterNumber uint64) (posts []wire.Post, err error) {
	now := b.cfg.Clock().Unix()
	if afterNumber >= ob.Last {
		return nil, nil
	}
	size := 0
	for n := max(afterNumber, ob.Floor) + 1; n <= ob.Last && len(posts) < maxReplyPosts; n++ {
		recordKey := postKey(key, n)
		p, err := getPost(tx, recordKey, n)
		if err != nil {
			return nil, err
		}
		size += int(p.Size)
		if len(posts) > 0 && size > maxReplyPostBytes {
			break
		}
		if p.Expires <= now && len(posts) == 0 {
			size = 0
			ob.Floor = n
			ob.FloorID = p.ID
			continue
		}
		body, err := getBody(tx, recordKey, p.Size)
		if err != nil {
			return nil, err
		}
		posts = append(posts, wire.Post{Number: n, ID: p.ID, Topic: p.Topic, Answers: p.Answers, Posted: p.Posted, Body: body})
	}
	return posts, nil
}
