package recovery

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/ceremony"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
)

// Bounds on the files with receipts and final checkpoints.
const (
	// MaxProofFiles is the maximum number of receipt files, and also of checkpoint files.
	MaxProofFiles = 1024
	maxProofSize  = 64 << 10 // size limit of one such file, in bytes
)

// ErrBelow means that a history (the log of an old server) is missing entries that the cluster has acknowledged.
var ErrBelow = errors.New("the history lacks acknowledged entries")

// proofs are receipts that clients have kept, and final checkpoints of stopped servers. A new epoch must include all entries
// that they prove.
type proofs struct {
	receipts []receiptFile
	finals   []finalFile
}

type receiptFile struct {
	path    string
	receipt api.Receipt
	err     error // if set, the file proves nothing
}

type finalFile struct {
	path  string
	final api.SignedFinal
	err   error // if set, the file proves nothing
}

// maxProofs bounds the receipts, and also the checkpoints, that accumulate when the files are read repeatedly.
const maxProofs = 4 * MaxProofFiles

var errTooManyProofs = errors.New("more than 1024 files of receipts or final checkpoints; keep only the newest, and start again")

// mergeEarlierProofs adds the valid proofs of the previous reading, before, that p lacks. The host must not be able to take
// back a receipt by deleting its file.
func (p *proofs) mergeEarlierProofs(before *proofs) error {
	if before == nil {
		return nil
	}
	for _, old := range before.receipts {
		same := func(file receiptFile) bool {
			sameHead := file.receipt.TreeSize == old.receipt.TreeSize && file.receipt.RootHash == old.receipt.RootHash
			return file.err == nil && sameHead && file.receipt.Epoch == old.receipt.Epoch
		}
		if old.err == nil && !slices.ContainsFunc(p.receipts, same) {
			p.receipts = append(p.receipts, old)
		}
	}
	for _, old := range before.finals {
		same := func(file finalFile) bool { return file.err == nil && file.final.Checkpoint == old.final.Checkpoint }
		if old.err == nil && !slices.ContainsFunc(p.finals, same) {
			p.finals = append(p.finals, old)
		}
	}
	if len(p.receipts) > maxProofs || len(p.finals) > maxProofs {
		return fmt.Errorf("%w: %w", ErrRefused, errTooManyProofs)
	}
	return nil
}

// readProofs reads and verifies the files. It runs for the report, and again before the epoch opens, because a proof may
// arrive in between. A missing or invalid file is reported and ignored. The host gains nothing from that, because it could
// also omit the file.
func readProofs(receipts, finals []string, identity ed25519.PublicKey, id api.ID) (*proofs, error) {
	p := &proofs{}
	receipts = expandProofDirs(receipts, "") // receipts may have any name
	finals = expandProofDirs(finals, "final-")
	if len(receipts) > MaxProofFiles || len(finals) > MaxProofFiles {
		return nil, fmt.Errorf("%w: %w", ErrRefused, errTooManyProofs)
	}
	for _, path := range receipts {
		file := receiptFile{path: path}
		file.err = file.readAndVerify(identity, id)
		p.receipts = append(p.receipts, file)
	}
	for _, path := range finals {
		file := finalFile{path: path}
		file.err = file.readAndVerify(identity, id)
		p.finals = append(p.finals, file)
	}
	return p, nil
}

func (f *receiptFile) readAndVerify(identity ed25519.PublicKey, id api.ID) error {
	if err := readProof(f.path, &f.receipt); err != nil {
		return err
	}
	_, err := f.receipt.Verify(identity, id)
	return err
}

func (f *finalFile) readAndVerify(identity ed25519.PublicKey, id api.ID) error {
	if err := readProof(f.path, &f.final); err != nil {
		return err
	}
	return f.final.Verify(identity, id)
}

// expandProofDirs replaces each directory by those of its .json files whose names begin with the prefix. It runs at every
// reading, because files may have been added. A path that cannot be listed stays in the list, and is read as a file.
func expandProofDirs(paths []string, prefix string) (files []string) {
	for _, path := range paths {
		entries, err := os.ReadDir(path)
		if err != nil {
			files = append(files, path)
			continue
		}
		for _, e := range entries {
			name := e.Name()
			if !e.IsDir() && strings.HasPrefix(name, prefix) && strings.HasSuffix(name, ".json") {
				files = append(files, filepath.Join(path, name))
			}
		}
	}
	slices.Sort(files)
	return slices.Compact(files)
}

// readProof decodes one file. Errors about the content do not include the file's name.
func readProof(path string, v any) error {
	raw, err := ceremony.ReadText(path, maxProofSize)
	if errors.Is(err, os.ErrNotExist) {
		return errors.New("there is no such file yet")
	}
	if err != nil {
		return err
	}
	return api.DecodeJSON(raw, maxProofSize, v)
}

// finalOf returns the final checkpoint of a server, or nil. The id is enough, because a server id belongs to one run of a
// node, in one epoch.
func (p *proofs) finalOf(id api.ID) *api.FinalCheckpoint {
	for i := range p.finals {
		if f := &p.finals[i]; f.err == nil && f.final.Checkpoint.ServerID == id {
			return &f.final.Checkpoint
		}
	}
	return nil
}

// checkHistory refuses a history that is missing the entries of any proof. kds.HoldReceipt and kds.HoldFinal compare one
// proof with the history's transparency log.
func (p *proofs) checkHistory(h *History, identity ed25519.PublicKey, id api.ID) error {
	for _, file := range p.receipts {
		if file.err != nil {
			continue
		}
		if _, err := kds.HoldReceipt(h.Outcome.Machine, &file.receipt, identity, id); ignoreUnseen(err) != nil {
			return fmt.Errorf("%w: %w: receipt %s: %w", ErrRefused, ErrBelow, file.path, err)
		}
	}
	for _, file := range p.finals {
		if file.err != nil {
			continue
		}
		if err := h.checkFinal(&file.final, identity, id); err != nil {
			return fmt.Errorf("%w: %w: final checkpoint %s: %w", ErrRefused, ErrBelow, file.path, err)
		}
	}
	return nil
}

// ignoreUnseen turns state.ErrUnseen into nil. That error means that a proof is older than the history's snapshot. Such a
// proof cannot be compared, and its entries were committed before the snapshot.
func ignoreUnseen(err error) error {
	if errors.Is(err, state.ErrUnseen) {
		return nil
	}
	return err
}

// checkFinal compares the transparency log, and then the applied entries. A history must have every entry that a stopped server had
// applied, even if the entry released no key.
func (h *History) checkFinal(f *api.SignedFinal, identity ed25519.PublicKey, id api.ID) error {
	if err := ignoreUnseen(kds.HoldFinal(h.Outcome.Machine, f, identity, id)); err != nil {
		return err
	}
	c := &f.Checkpoint
	if c.Epoch != h.Epoch { // the checkpoint is from an older epoch, and was checked when this epoch opened
		return nil
	}
	if applied := h.Outcome.Source.Applied; c.Applied > applied {
		return fmt.Errorf("server %.16s had applied entry %d, this history ends at %d", c.ServerID, c.Applied, applied)
	}
	if chain, known := h.Outcome.ChainAt(c.Applied); known && chain != c.Chain {
		return fmt.Errorf("up to entry %d, server %.16s had applied different entries than this history has", c.Applied, c.ServerID)
	}
	return nil
}

// Proof is a receipt or a final checkpoint that was shown.
type Proof struct {
	Path     string `json:"path"`
	Problem  string `json:"problem,omitempty"` // why it proves nothing
	Epoch    uint64 `json:"epoch"`
	ServerID api.ID `json:"server_id"` // of a final checkpoint
	Applied  uint64 `json:"applied"`   // of a final checkpoint
	LogSize  uint64 `json:"log_size"`
}

func (p *proofs) describeProofs() (receipts, finals []Proof) {
	for _, file := range p.receipts {
		r := Proof{Path: frame.Printable(file.path), Epoch: file.receipt.Epoch, LogSize: file.receipt.TreeSize}
		if file.err != nil {
			r = Proof{Path: frame.Printable(file.path), Problem: frame.Printable(file.err.Error())}
		}
		receipts = append(receipts, r)
	}
	for _, file := range p.finals {
		c := file.final.Checkpoint
		r := Proof{Path: frame.Printable(file.path), Epoch: c.Epoch, ServerID: c.ServerID, Applied: c.Applied, LogSize: c.LogSize}
		if file.err != nil {
			r = Proof{Path: frame.Printable(file.path), Problem: frame.Printable(file.err.Error())}
		}
		finals = append(finals, r)
	}
	return receipts, finals
}
