package tiles

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/redact"
)

const (
	maxWitnessReply = 8 << 10
	witnessTimeout  = 10 * time.Second
)

// collectCosignatures asks all witnesses to sign a head (a checkpoint of the log). It returns their signatures as lines of
// a note, and an error text for each witness that did not sign. The argument lastSize is the log size that the witnesses
// have probably seen last.
func (p *Publisher) collectCosignatures(ctx context.Context, h verifiedHead, lastSize int64, log tlog.HashReader) (signed, failures []string) {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	witnesses := p.Witnesses.Endpoints()
	addresses := slices.Sorted(maps.Keys(witnesses))
	lines := make([]string, len(addresses))
	errs := make([]error, len(addresses))
	var asked sync.WaitGroup
	for i, address := range addresses {
		asked.Go(func() { lines[i], errs[i] = p.askWitness(ctx, address, witnesses[address], h, lastSize, log) })
	}
	asked.Wait()
	for i, address := range addresses {
		if errs[i] != nil {
			failures = append(failures, fmt.Sprintf("%s: %v", redact.URL(address), errs[i]))
		} else {
			signed = append(signed, lines[i])
		}
	}
	return signed, failures
}

// witnessSizeError reports the log size that a witness has signed last.
type witnessSizeError struct{ size int64 }

func (e *witnessSizeError) Error() string {
	return fmt.Sprintf("the last checkpoint that it signed has %d leaves", e.size)
}

// askWitness asks one witness to sign a head. It first assumes that the witness has last signed a log of lastSize leaves. If the
// witness reports another size, askWitness tries again with that size.
func (p *Publisher) askWitness(
	ctx context.Context, address string, key note.Verifier, h verifiedHead, lastSize int64, log tlog.HashReader,
) (string, error) {
	line, err := p.postCheckpoint(ctx, address, key, h, lastSize, log)
	if seen, ok := errors.AsType[*witnessSizeError](err); ok && seen.size != lastSize && seen.size <= h.N {
		return p.postCheckpoint(ctx, address, key, h, seen.size, log)
	}
	return line, err
}

// postCheckpoint sends one request of the witness protocol, with a consistency proof from lastSize to the head. It returns the
// witness's signature line.
func (p *Publisher) postCheckpoint(
	ctx context.Context, address string, key note.Verifier, h verifiedHead, lastSize int64, log tlog.HashReader,
) (string, error) {
	var body bytes.Buffer
	fmt.Fprintf(&body, "old %d\n", lastSize)
	if lastSize > 0 {
		proof, err := tlog.ProveTree(h.N, lastSize, log)
		if err != nil {
			return "", err
		}
		for _, hash := range proof {
			body.WriteString(base64.StdEncoding.EncodeToString(hash[:]) + "\n")
		}
	}
	body.WriteString("\n" + h.note.Note)

	req, err := gateway.NewRequest(ctx, http.MethodPost, address, &body)
	if err != nil {
		return "", err
	}
	res, err := gateway.Do(p.Web, req)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(res.Body, maxWitnessReply))
	if err != nil {
		return "", err
	}

	if res.StatusCode == http.StatusConflict {
		if size, err := strconv.ParseInt(strings.TrimSpace(string(raw)), 10, 64); err == nil && size >= 0 {
			return "", &witnessSizeError{size}
		}
	}
	if res.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", res.Status, cmp.Or(gateway.Explain(res), fmt.Sprintf("%.200q", raw)))
	}
	return signatureBy(key, h, string(raw))
}

// signatureBy returns the line of a witness's answer that contains a valid signature by the given key.
func signatureBy(key note.Verifier, h verifiedHead, lines string) (string, error) {
	for line := range strings.Lines(lines) {
		if n, err := note.Open([]byte(h.note.Note+line), note.VerifierList(key)); err == nil && len(n.Sigs) == 1 {
			return line, nil
		}
	}
	return "", errors.New("its answer has no signature of its key")
}
