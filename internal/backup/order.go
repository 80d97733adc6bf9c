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
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"strings"
	"sync"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/redact"
)

// Besides backups, the backup endpoint (Door) accepts commands for other work on the stores, such as a migration into a
// database. This package calls them orders. Like backups, they are available to anyone who can read the data directory.
//
// An order may contain a password. The order and its response are therefore encrypted and authenticated with a secret
// from the data directory that is never transmitted. Neither an attacker on the network nor a process that has taken
// over the port of an exited one can read or forge them. The Door's token cannot serve as that secret, because backup
// requests send it in the clear.

// secretName is the file in the data directory that holds the secret. A process rewrites it at each start. Restoring a
// backup cannot create this file; see fileNamePattern.
const secretName = "orders.access.key"

const (
	maxSecret = 1 << 10  // bytes
	maxOrder  = 16 << 10 // bytes
	maxLine   = 64 << 10 // bytes in one line of the response
	linesType = "application/jsonl"
)

// ErrBusy means that the Door is making a backup or running another order.
var ErrBusy = errors.New("a backup or an earlier command is still running")

// orderCipher returns the AEAD for the orders to one URL path, and for their responses.
func orderCipher(secret, path string) cipher.AEAD {
	key := sha256.Sum256(framing.Fields("claviger/door/order/v1", []byte(secret), []byte(path)))
	block, _ := aes.NewCipher(key[:])              // cannot fail: the key has a valid size
	aead, _ := cipher.NewGCMWithRandomNonce(block) // cannot fail: the cipher is AES
	return aead
}

// lineAssociatedData binds a line of the response to its line number, and to the hash of the encrypted order.
func lineAssociatedData(orderID [sha256.Size]byte, line uint64) []byte {
	return binary.BigEndian.AppendUint64(orderID[:], line)
}

// WithOrders returns a handler that accepts orders at path, and passes all other requests to h. dir is the Door's data
// directory.
//
// The handler calls runOrder at most once for each order, and never during a backup or another order. Each time runOrder
// calls respond, one line is sent to the client, as long as the client is still listening.
func WithOrders[Order, Line any](
	d *Door, dir, path string, runOrder func(order *Order, respond func(Line)), h http.Handler,
) (http.Handler, error) {
	secret := rand.Text()
	if err := durable.Replace(filepath.Join(dir, secretName), []byte(secret), 0o600); err != nil {
		return nil, err
	}
	key := orderCipher(secret, path)
	var seen sync.Map // the ids of the orders received so far, to detect replays
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != path || r.Method != http.MethodPost {
			h.ServeHTTP(w, r)
			return
		}
		plain, id, ok := receiveOrder(w, r, key, &seen)
		var order Order
		if !ok || json.Unmarshal(plain, &order) != nil {
			httpserver.Refuse(w, http.StatusNotFound, "not_found", "not found")
			return
		}
		if !d.busy.CompareAndSwap(false, true) {
			httpserver.Refuse(w, http.StatusConflict, "busy", ErrBusy.Error())
			return
		}
		defer d.busy.Store(false)

		c := http.NewResponseController(w)
		clearDeadlines(c)
		w.Header().Set("Content-Type", linesType)
		var lineNumber uint64
		runOrder(&order, func(line Line) {
			// Errors are ignored, because the order continues even if the client has gone.
			if err := writeLine(w, key, lineAssociatedData(id, lineNumber), line); err == nil {
				_ = c.Flush()
			}
			lineNumber++
		})
	}), nil
}

// receiveOrder reads and decrypts the order in r. It returns the plaintext and the order's id, which is the hash of its
// ciphertext. ok is false if the order is not authentic or is a replay.
//
// seen holds the ids of earlier orders. Only authentic orders are added, so a client without the secret cannot make it
// grow.
func receiveOrder(
	w http.ResponseWriter, r *http.Request, key cipher.AEAD, seen *sync.Map,
) (plain []byte, id [sha256.Size]byte, ok bool) {
	sealed, err := httpserver.ReadBody(w, r, maxOrder, nil)
	if err != nil {
		return nil, id, false
	}
	plain, err = key.Open(nil, nil, sealed, nil)
	if err != nil {
		return nil, id, false
	}
	id = sha256.Sum256(sealed)
	_, replayed := seen.LoadOrStore(id, nil)
	return plain, id, !replayed
}

// writeLine writes one line of a response: the encrypted JSON of value, as a JSON string in base64.
func writeLine(w io.Writer, key cipher.AEAD, associatedData []byte, value any) error {
	plain, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(key.Seal(nil, nil, plain, associatedData))
}

// Give sends an order to the process that uses the data directory dir, and calls onLine for each line of the response.
// url is as for Fetch.
func Give[Order, Line any](ctx context.Context, dir, url, path string, order *Order, onLine func(Line)) error {
	a, err := readAccess(dir, url)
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
	key := orderCipher(string(secret), path)
	plain, err := json.Marshal(order)
	if err != nil {
		return err
	}
	sealed := key.Seal(nil, nil, plain, nil)
	if len(sealed) > maxOrder {
		return fmt.Errorf("the command has %d bytes, and the limit is %d", len(sealed), maxOrder)
	}

	a.URL = strings.TrimSuffix(a.URL, Path) + path // a.URL is the address for backups, which ends with Path
	req, err := gateway.NewRequest(ctx, http.MethodPost, a.URL, bytes.NewReader(sealed))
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
	return readLines(res.Body, a.URL, key, sha256.Sum256(sealed), onLine)
}

// readLines decrypts the response to the order with the given id, and calls onLine for each line. url is used in errors.
func readLines[Line any](body io.Reader, url string, key cipher.AEAD, id [sha256.Size]byte, onLine func(Line)) error {
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, maxLine)
	for lineNumber := uint64(0); lines.Scan(); lineNumber++ {
		var sealed []byte
		if err := json.Unmarshal(lines.Bytes(), &sealed); err != nil {
			return fmt.Errorf("the response is truncated: %w", cmp.Or(lines.Err(), err))
		}
		plain, err := key.Open(nil, nil, sealed, lineAssociatedData(id, lineNumber))
		if err != nil {
			return fmt.Errorf("%w: another process answers at %s", ErrNotRunning, redact.URL(url))
		}
		var line Line
		if err := json.Unmarshal(plain, &line); err != nil {
			return err
		}
		onLine(line)
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("the response is truncated: %w", err)
	}
	return nil
}
