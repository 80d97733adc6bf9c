package pcs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/paste"
	"github.com/claviger/claviger/internal/threads"
)

// DirectoryConfig configures a Directory. Path and Verifier are required.
type DirectoryConfig struct {
	Path     string // an existing directory
	Verifier *attest.Verifier
	// Update and Evaluation select which of a platform's files the method Collateral uses. See Request.
	Update     Update
	Evaluation int
	// Clock returns the time at which collateral is verified; nil means time.Now.
	Clock func() time.Time
}

// Directory stores collateral in files. It is the cache of a Source, and the only source for a site without a network.
//
// Each set is one bundle (attest.Collateral.Marshal) named <tee>-<fmspc>-<ca>.json, with -early, -standard or -e<number>
// before the dot if the request sets Update or Evaluation. The files pck-platform.pem and pck-processor.pem hold the chains
// of the PCK CAs. Files that an operator copies into the directory under these names are served too.
//
// Nothing in the directory is trusted: every load verifies signatures and validity. Writes are atomic. It is safe for
// concurrent use, also by several processes. If two write the same file, the last one wins.
type Directory struct {
	config DirectoryConfig
}

// OpenDirectory opens a directory. It fails with ErrConfig or ErrDisk.
func OpenDirectory(config DirectoryConfig) (*Directory, error) {
	if config.Verifier == nil {
		return nil, newError(fmt.Errorf("%w: no verifier", ErrConfig), "set DirectoryConfig.Verifier")
	}
	probe := Request{TEE: attest.SGX, CA: PlatformCA, Update: config.Update, Evaluation: config.Evaluation}
	if err := probe.Check(); err != nil {
		return nil, newError(fmt.Errorf("%w: %w", ErrConfig, err), "choose an update or an evaluation number")
	}
	if config.Clock == nil {
		config.Clock = time.Now
	}
	info, err := os.Stat(config.Path)
	if err != nil {
		return nil, diskError(err)
	}
	if !info.IsDir() {
		return nil, newError(fmt.Errorf("%w: %s is not a directory", ErrDisk, config.Path), "name a directory")
	}
	return &Directory{config}, nil
}

func diskError(err error) error {
	return newError(fmt.Errorf("%w: %w", ErrDisk, err), "check that the directory exists, its permissions and the space left")
}

// Collateral returns the collateral for a quote. The quote is parsed, but not verified. The revocation list is verified
// with the PCK CA chain from the quote, which must lead to the verifier's root, so no chain file is needed. It fails with
// ErrNoBundle, ErrCorrupt, ErrExpired, ErrVerify or ErrMismatch. For an AWS attestation document, the collateral is taken
// from the document itself.
func (d *Directory) Collateral(ctx context.Context, quote []byte) (*attest.Collateral, error) {
	if err := ctx.Err(); err != nil {
		return nil, newError(fmt.Errorf("%w: %w", ErrTimeout, err), "allow more time")
	}
	r, issuer, err := requestAndIssuerFor(quote)
	if err != nil {
		return nil, err
	}
	if r.TEE == attest.Nitro {
		return attest.NitroCollateral(quote)
	}
	r = r.withTCBChoice(d.config.Update, d.config.Evaluation)
	set, err := d.load(r, issuer)
	if err != nil {
		return nil, err
	}
	return set.Collateral, nil
}

// Load returns the set for a request, verified now. It fails as Collateral does, and with ErrNoIssuer when the file of the
// CA's chain is missing.
func (d *Directory) Load(r Request) (*Set, error) {
	set, err := d.load(r, nil)
	if err != nil {
		return nil, err
	}
	return set, nil
}

// load reads and verifies a set. If issuer is nil, it reads the CA's chain from its file. For a genuine set that has
// expired, it returns both the set and ErrExpired, so that callers can still detect a rollback.
func (d *Directory) load(r Request, issuer []byte) (*Set, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	path := d.bundlePath(r)
	raw, written, err := readFile(path, attest.MaxCollateral)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, &Error{Path: path, Err: ErrNoBundle, Hint: "fetch or import the collateral of this platform"}
	case errors.Is(err, ErrTooLarge):
		return nil, corruptFileError(path, err)
	case err != nil:
		return nil, diskError(err)
	}

	c, err := paste.Bundle(raw)
	if err != nil {
		return nil, corruptFileError(path, err)
	}
	if issuer == nil && r.TEE != attest.SNP {
		issuer, err = d.readIssuer(r.CA)
		if err != nil {
			return nil, err
		}
	}

	now := d.config.Clock()
	report, err := verifySet(d.config.Verifier, c, issuer, r, now)
	if err != nil {
		asError(err).Path = path
	}
	if report == nil { // an expired set has both a report and an error, and is returned below
		return nil, err
	}
	if written.After(now) {
		written = now
	}
	return &Set{Request: r, Collateral: c, PCKIssuer: issuer, Report: report, Fetched: written}, err
}

func corruptFileError(path string, err error) error {
	return &Error{Path: path, Err: &attestError{ErrCorrupt, err}, Hint: "delete the file, then fetch or import it again"}
}

// readIssuer reads the chain of a PCK CA from its file. The chain is verified later, together with the set.
func (d *Directory) readIssuer(ca string) ([]byte, error) {
	path := d.issuerPath(ca)
	raw, _, err := readFile(path, maxIssuer)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, newError(fmt.Errorf("%w: %s", ErrNoIssuer, filepath.Base(path)),
			"give a quote from the platform, or copy the file from where the collateral was fetched")
	case errors.Is(err, ErrTooLarge):
		return nil, corruptFileError(path, err)
	case err != nil:
		return nil, diskError(err)
	}
	chain, err := paste.Chain(raw)
	if err != nil {
		return nil, corruptFileError(path, err)
	}
	return chain, nil
}

// Save verifies a set and writes it, with the chain of its CA. It returns ErrRollback if the directory holds a genuine set
// that is newer. A file that does not verify is overwritten.
func (d *Directory) Save(set *Set) error {
	if set == nil {
		return newError(ErrRequest, "pass a set that was fetched")
	}
	if err := set.Request.Check(); err != nil {
		return err
	}
	report, err := verifySet(d.config.Verifier, set.Collateral, set.PCKIssuer, set.Request, d.config.Clock())
	if err != nil {
		return err
	}

	// Errors are ignored: load returns an expired set despite its error, and a file that yields no set is overwritten.
	old, _ := d.load(set.Request, set.PCKIssuer)
	if old == nil { // the stored set may be from an earlier key of the CA, whose chain is in the file
		old, _ = d.load(set.Request, nil)
	}
	if old != nil {
		if err := checkNotOlder(&old.Report.Set, &report.Set); err != nil {
			return err
		}
	}

	raw, err := set.Collateral.Marshal()
	if err != nil {
		return newError(&attestError{ErrVerify, err}, "fetch the collateral again")
	}
	d.prune(d.bundlePath(set.Request))
	// The chain is written first, because a bundle cannot be loaded without it, whereas a chain alone does no harm.
	if set.PCKIssuer != nil {
		if err := writeFile(d.issuerPath(set.Request.CA), set.PCKIssuer, set.Fetched); err != nil {
			return diskError(err)
		}
	}
	if err := writeFile(d.bundlePath(set.Request), raw, set.Fetched); err != nil {
		return diskError(err)
	}
	return nil
}

// Import verifies a one-file bundle and saves it. It derives the request from the bundle's contents, and from the update
// or evaluation number in the directory's configuration.
//
// The PEM chain pckIssuer verifies the revocation list. It comes from attest.PCKIssuer or from an export. If it is nil,
// Import tries the chains that are already in the directory.
func (d *Directory) Import(bundle, pckIssuer []byte) (*Set, error) {
	c, err := paste.Bundle(bundle)
	if err != nil {
		return nil, newError(&attestError{ErrCorrupt, err}, "export the bundle again, and copy it as a binary file")
	}
	issuers := [][]byte{pckIssuer}
	if len(c.AMDCRL) > 0 || len(c.Nitro) > 0 {
		issuers = [][]byte{nil} // only Intel's collateral has a PCK CA
	} else if pckIssuer == nil {
		issuers, err = d.readIssuers()
		if err != nil {
			return nil, err
		}
	}

	now := d.config.Clock()
	var lastErr error
	for _, issuer := range issuers {
		// This verification only determines what the set is for, so it ignores expiry. Save verifies the set again.
		report, err := d.config.Verifier.VerifyCollateral(c, issuer, now, attest.WithGrace(unlimitedGrace))
		if err != nil {
			lastErr = newError(&attestError{ErrVerify, err}, "use a bundle and a PCK CA chain under the verifier's root")
			continue
		}
		r := Request{TEE: report.TEE, FMSPC: report.FMSPC, CA: report.CA}.withTCBChoice(d.config.Update, d.config.Evaluation)
		set := &Set{Collateral: c, PCKIssuer: issuer, Report: report, Fetched: now, Request: r}
		if err := d.Save(set); err != nil {
			return nil, err
		}
		return set, nil
	}
	return nil, lastErr
}

// readIssuers returns the PCK CA chains in the directory. It fails only if it can read none of them.
func (d *Directory) readIssuers() ([][]byte, error) {
	var chains [][]byte
	var lastErr error
	for _, ca := range []string{PlatformCA, ProcessorCA} {
		chain, err := d.readIssuer(ca)
		if err != nil {
			lastErr = err
			continue
		}
		chains = append(chains, chain)
	}
	if len(chains) == 0 {
		return nil, lastErr
	}
	return chains, nil
}

const (
	bundleSuffix = ".json"
	fileMode     = 0o644 // readable by every user of the machine
)

// bundleFileName matches the file names that bundlePath produces. prune deletes no other files, because the directory may
// be somebody's working directory.
var bundleFileName = lazyregexp.New(`^((sgx|tdx)-[0-9a-f]{12}-(platform|processor)(-early|-standard|-e[0-9]+)?|snp-0{12}-(Milan|Genoa|Turin))\.json$`)

func (d *Directory) bundlePath(r Request) string {
	return filepath.Join(d.config.Path, r.name()+bundleSuffix)
}

func (d *Directory) issuerPath(ca string) string {
	return filepath.Join(d.config.Path, "pck-"+ca+".pem")
}

// prune deletes the oldest bundles, so that the directory stays within maxFiles once the bundle at newPath is written. It
// gives up if the directory cannot be listed. Giving up does little harm, because only requests that Intel answered reach
// the disk, and there are only a few hundred such requests.
func (d *Directory) prune(newPath string) {
	if _, err := os.Stat(newPath); err == nil {
		return // replacing a file does not add one
	}
	entries, err := os.ReadDir(d.config.Path)
	if err != nil {
		return
	}
	type file struct {
		path string
		time time.Time
	}
	var files []file
	for _, entry := range entries {
		name := entry.Name()
		if !bundleFileName.MatchString(name) {
			continue
		}
		info, err := entry.Info()
		if err != nil || !info.Mode().IsRegular() {
			continue
		}
		files = append(files, file{filepath.Join(d.config.Path, name), info.ModTime()})
	}
	slices.SortFunc(files, func(a, b file) int { return a.time.Compare(b.time) })
	for len(files) >= maxFiles {
		if err := os.Remove(files[0].path); err != nil {
			return // the write that follows will report the problem
		}
		files = files[1:]
	}
}

// readFile reads a regular file of at most limit bytes, and also returns its modification time. It runs under
// threads.HoldFor, which limits how many threads may block on the host at once.
func readFile(path string, limit int) (raw []byte, written time.Time, err error) {
	err = threads.HoldFor(func() error {
		raw, written, err = readRegularFile(path, limit)
		return err
	})
	return raw, written, err
}

func readRegularFile(path string, limit int) ([]byte, time.Time, error) {
	info, err := os.Stat(path) // check before opening, because opening a pipe would block until it has a writer
	if err != nil {
		return nil, time.Time{}, err
	}
	if !info.Mode().IsRegular() {
		return nil, time.Time{}, fmt.Errorf("%s is not a regular file", path)
	}
	raw, err := durable.ReadStart(path, int64(limit)+1) // one more byte reveals a file that is too large
	if err != nil {
		return nil, time.Time{}, err
	}
	if len(raw) > limit {
		return nil, time.Time{}, fmt.Errorf("%w: more than %d bytes", ErrTooLarge, limit)
	}
	return raw, info.ModTime(), nil
}

// writeFile replaces a file atomically, and gives it the given modification time.
func writeFile(path string, raw []byte, written time.Time) error {
	return threads.HoldFor(func() error { return replaceFile(path, raw, written) })
}

func replaceFile(path string, raw []byte, written time.Time) error {
	draft, err := durable.Begin(path, fileMode)
	if err != nil {
		return err
	}
	defer draft.Drop()
	if _, err := draft.Write(raw); err != nil {
		return err
	}
	info, err := draft.Stat()
	if err != nil {
		return err
	}
	// The modification time records when the contents were fetched. It only determines when they are renewed, so a failure to
	// set it is harmless. EGo cannot change file times, so Chtimes is called only if the time is off by more than a minute.
	if info.ModTime().Sub(written).Abs() > time.Minute {
		_ = os.Chtimes(draft.Name(), written, written)
	}
	return draft.Replace()
}
