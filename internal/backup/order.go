package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/redact"
)

// A Door also takes orders for other work on the stores, from the same people. An order may have a password. So order and answer are sealed with
// a secret that is never sent: neither the network nor a stranger who has taken the port of an ended process can read or make them. The token of
// backups would not do, because requests show it.

// secretName is the file in the data directory that has the secret. A process writes it at each start. No backup can bring it: see fileName.
const secretName = "orders.access.key"

const (
	maxSecret = 1 << 10  // bytes
	maxOrder  = 16 << 10 // bytes
	maxLine   = 64 << 10 // bytes of one line of the answer
	linesType = "application/jsonl"
)

// ErrBusy says that the Door makes a backup or follows another order.
var ErrBusy = errors.New("a backup or an earlier command is still running")

// orderKey seals the orders for one path.
func orderKey(secret, path string) cipher.AEAD {
	key := sha256.Sum256(framing.Fields("claviger/door/order/v1", []byte(secret), []byte(path)))
	block, _ := aes.NewCipher(key[:])              // the size is right
	aead, _ := cipher.NewGCMWithRandomNonce(block) // and it is AES
	return aead
}

// lineLabel binds a line of the answer to its place, and to the hash of the sealed order.
func lineLabel(order [sha256.Size]byte, line uint64) []byte {
	return binary.BigEndian.AppendUint64(order[:], line)
}

// WithOrders serves orders at a path, and the handler elsewhere. Dir is that of the Door. Do follows an order once, while no backup is made. Each
// value that it says reaches the sender as one line, as long as the sender listens.
func WithOrders[Order, Line any](d *Door, dir, path string, do func(order *Order, say func(Line)), h http.Handler) (http.Handler, error) {
	secret := rand.Text()
	if err := durable.Replace(filepath.Join(dir, secretName), []byte(secret), 0o600); err != nil {
		return nil, err
	}
	key := orderKey(secret, path)
	var heard sync.Map // hashes of orders; only who has the secret adds one
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != path || r.Method != http.MethodPost {
			h.ServeHTTP(w, r)
			return
		}
		raw, err := httpserver.ReadBody(w, r, maxOrder, nil)
		id, again := sha256.Sum256(raw), false
		if err == nil {
			raw, err = key.Open(nil, nil, raw, nil)
		}
		if err == nil {
			_, again = heard.LoadOrStore(id, nil)
		}
		var order Order
		if err != nil || again || json.Unmarshal(raw, &order) != nil {
			httpserver.Refuse(w, http.StatusNotFound, "not_found", "not found")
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
		said := uint64(0)
		do(&order, func(line Line) {
			raw, err := json.Marshal(line)
			if err == nil && json.NewEncoder(w).Encode(key.Seal(nil, nil, raw, lineLabel(id, said))) == nil {
				_ = c.Flush()
			}
			said++
		})
	}), nil
}

// Give gives an order to the process that has its data in a directory, and calls each with the lines of the answer. URL is as for Fetch.
func Give[Order, Line any](ctx context.Context, dir, url, path string, order *Order, each func(Line)) error {
	a, err := accessTo(dir, url)
	if err != nil {
		return err
	}
	secret, err := durable.Read(filepath.Join(dir, secretName), maxSecret)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: it has no %s", ErrNotRunning, secretName)
	}
	if err != nil {
		return err
	}
	key := orderKey(string(secret), path)
	raw, err := json.Marshal(order)
	if err != nil {
		return err
	}
	if raw = key.Seal(nil, nil, raw, nil); len(raw) > maxOrder {
		return fmt.Errorf("the command has %d bytes, and the limit is %d", len(raw), maxOrder)
	}
	a.URL = strings.TrimSuffix(a.URL, Path) + path
	req, err := gateway.NewRequest(ctx, http.MethodPost, a.URL, bytes.NewReader(raw))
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
	if why := gateway.Explain(res); why != "" {
		return fmt.Errorf("%s: %s: %s; the command may have run anyway", redact.URL(a.URL), res.Status, why)
	}
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%w: %s returned status %d", ErrNotRunning, redact.URL(a.URL), res.StatusCode)
	}
	lines := bufio.NewScanner(res.Body)
	lines.Buffer(nil, maxLine)
	for id, heard := sha256.Sum256(raw), uint64(0); lines.Scan(); heard++ {
		var sealed []byte
		if err := json.Unmarshal(lines.Bytes(), &sealed); err != nil {
			return fmt.Errorf("the response is truncated: %w", cmp.Or(lines.Err(), err))
		}
		plain, err := key.Open(nil, nil, sealed, lineLabel(id, heard))
		if err != nil {
			return fmt.Errorf("%w: another process answers at %s", ErrNotRunning, redact.URL(a.URL))
		}
		var line Line
		if err := json.Unmarshal(plain, &line); err != nil {
			return err
		}
		each(line)
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("the response is truncated: %w", err)
	}
	return nil
}
