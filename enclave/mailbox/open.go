package mailbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/claviger/claviger/enclave/mail"
)

// openedLetter is a message that one of the Box's keys has decrypted.
type openedLetter struct {
	*mail.Letter
	oldKey bool    // it was encrypted to one of Config.Versions other than the newest
	keyUse *keyUse // nil unless several versions are live
}

// openLetter tries the Box's keys on a message. With Config.Versions, it refreshes the versions once if none of them fits, and
// refuses the message if its sender has already used a newer version.
func (b *Box) openLetter(ctx context.Context, in io.Reader, info string) (openedLetter, error) {
	r := &replayReader{in: in, recording: true}
	defer r.stopRecording() // the rest of the message is read only once

	if b.cfg.Versions == nil {
		keys := append([]*mail.Identity{b.cfg.Identity}, b.cfg.Others...)
		l, _, err := r.tryKeys(keys, nil, info)
		return openedLetter{Letter: l}, err
	}

	var tried []*mail.Identity
	// The first pass uses the cached versions, and the second one refreshes them.
	for refresh := false; ; refresh = true {
		keys, err := b.cfg.Versions(ctx, refresh)
		if err != nil {
			return openedLetter{}, fmt.Errorf("%w: the newest key is not known: %w", ErrUnavailable, err)
		}
		l, index, err := r.tryKeys(keys, tried, info)
		if err == nil && len(keys) > 1 { // with several live versions, track which one the sender uses
			use := b.newKeyUse(l.Sender, keys, index)
			return openedLetter{Letter: l, oldKey: index > 0, keyUse: use}, use.checkAndRecord(ctx)
		}
		if refresh || !errors.Is(err, mail.ErrOpen) { // success, an error that other keys cannot fix, or the second pass
			return openedLetter{Letter: l}, err
		}
		tried = keys
	}
}

// replayReader records the beginning of a message, so that it can be read again for each key.
type replayReader struct {
	in        io.Reader
	recorded  []byte // everything that was read from in while recording
	replay    []byte // the part of recorded that Read returns before it reads from in again
	recording bool
}

func (r *replayReader) stopRecording() {
	r.recording = false
	r.recorded = nil
}

// tryKeys tries to open the message with each key that is not in alreadyTried. It returns the index of the key that fits.
func (r *replayReader) tryKeys(keys, alreadyTried []*mail.Identity, info string) (l *mail.Letter, index int, err error) {
	err = mail.ErrOpen
	for i, key := range keys {
		if slices.Contains(alreadyTried, key) {
			continue
		}
		r.replay = r.recorded
		l, err = key.OpenLetter(r, []byte(info))
		if !errors.Is(err, mail.ErrOpen) {
			return l, i, err
		}
	}
	return nil, 0, err
}

func (r *replayReader) Read(p []byte) (n int, err error) {
	if len(r.replay) > 0 {
		n = copy(p, r.replay)
		r.replay = r.replay[n:]
		return n, nil
	}
	n, err = r.in.Read(p)
	if r.recording {
		r.recorded = append(r.recorded, p[:n]...)
	}
	return n, err
}
