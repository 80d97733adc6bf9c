package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/httpserver"
)

// A Door also takes orders for other work on the stores, from the same people. An order may have a password. So it is sealed with the token, and
// the token is not sent: neither the network nor a stranger who has taken the port of an ended process can read it.

const (
	maxOrder  = 16 << 10 // bytes
	maxLine   = 64 << 10 // bytes of one line of the answer
	linesType = "application/jsonl"
)

// ErrBusy says that the Door makes a backup or follows another order.
var ErrBusy = errors.New("a backup or an earlier command is still at work")

// orderKey seals the orders for one path.
func orderKey(token, path string) cipher.AEAD {
	key := sha256.Sum256(framing.Fields("claviger/door/order/v1", []byte(token), []byte(path)))
	block, _ := aes.NewCipher(key[:])              // the size is right
	aead, _ := cipher.NewGCMWithRandomNonce(block) // and it is AES
	return aead
}

// WithOrders serves orders at a path, and the handler elsewhere. Do follows an order while no backup is made. Each value that it says reaches the
// sender as one line, as long as the sender listens.
func WithOrders[Order, Line any](d *Door, path string, do func(order *Order, say func(Line)), h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != path || r.Method != http.MethodPost {
			h.ServeHTTP(w, r)
			return
		}
		raw, err := httpserver.ReadBody(w, r, maxOrder, nil)
		if err == nil {
			raw, err = orderKey(d.token, path).Open(nil, nil, raw, nil)
		}
		var order Order
		if err != nil || json.Unmarshal(raw, &order) != nil {
			httpserver.Refuse(w, http.StatusNotFound, "not_found", "there is nothing here")
			return
		}
		if !d.busy.CompareAndSwap(false, true) {
			httpserver.Refuse(w, http.StatusConflict, "busy", ErrBusy.Error())
			return
		}
		defer d.busy.Store(false)
		c := http.NewResponseController(w)
		_, _ = c.SetReadDeadline(time.Time{}), c.SetWriteDeadline(time.Time{}) // see httpserver.Stall
		w.Header().Set("Content-Type", linesType)
		do(&order, func(line Line) {
			if json.NewEncoder(w).Encode(line) == nil {
				_ = c.Flush()
			}
		})
	})
}

// Give gives an order to the process that has its data in a directory, and calls each with the lines of the answer. URL is as for Fetch.
func Give[Order, Line any](ctx context.Context, dir, url, path string, order *Order, each func(Line)) error {
	a, err := accessTo(dir, url)
	if err != nil {
		return err
	}
	raw, err := json.Marshal(order)
	if err != nil {
		return err
	}
	if raw = orderKey(a.Token, path).Seal(nil, nil, raw, nil); len(raw) > maxOrder {
		return fmt.Errorf("the order has %d bytes, and a process takes %d", len(raw), maxOrder)
	}
	a.URL = strings.TrimSuffix(a.URL, Path) + path
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, a.URL, bytes.NewReader(raw))
	if err != nil {
		return err
	}
	res, err := a.send(ctx, req, linesType)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode == http.StatusConflict {
		return ErrBusy
	}
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%w: %s answers with status %d", ErrNotRunning, a.URL, res.StatusCode)
	}
	lines := bufio.NewScanner(res.Body)
	lines.Buffer(nil, maxLine)
	for lines.Scan() {
		var line Line
		if err := json.Unmarshal(lines.Bytes(), &line); err != nil {
			return fmt.Errorf("the answer breaks off: %w", cmp.Or(lines.Err(), err))
		}
		each(line)
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("the answer breaks off: %w", err)
	}
	return nil
}
