package pcs_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/simpki"
)

// openDirectory opens dir as a pcs.Directory.
func (b *fixture) openDirectory(t *testing.T, dir string, change func(*pcs.DirectoryConfig)) *pcs.Directory {
	t.Helper()
	config := pcs.DirectoryConfig{Path: dir, Verifier: b.verifier, Clock: b.currentTime}
	if change != nil {
		change(&config)
	}
	d, err := pcs.OpenDirectory(config)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// fetchBundle fetches a collateral set, and also returns it as a marshalled bundle.
func (b *fixture) fetchBundle(t *testing.T, r pcs.Request) (*pcs.Set, []byte) {
	t.Helper()
	set, err := b.newClient(t, nil).Fetch(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := set.Collateral.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return set, raw
}

// TestOfflineSite carries bundles to a site without a network, imports them, and verifies quotes there.
func TestOfflineSite(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	site := b.openDirectory(t, dir, nil)
	for _, tee := range []attest.TEE{attest.SGX, attest.TDX} {
		for _, ca := range []simpki.CA{simpki.PlatformCA, simpki.ProcessorCA} {
			quote := b.newQuote(t, tee, ca)
			r, err := pcs.RequestFor(quote)
			if err != nil {
				t.Fatal(err)
			}
			c, err := site.Collateral(t.Context(), quote)
			checkError(t, "before", c, err, pcs.ErrNoBundle)
			set, raw := b.fetchBundle(t, r)
			imported, err := site.Import(raw, set.PCKIssuer)
			if err != nil || imported.Request != r {
				t.Fatalf("Import for %s = %+v, %v; want a set for that request", r, imported, err)
			}
			q, err := attest.Parse(quote)
			if err != nil {
				t.Fatal(err)
			}
			if c, err = site.Collateral(t.Context(), quote); err != nil {
				t.Fatal(err)
			}
			if _, err := b.verifier.Verify(q, c, b.currentTime()); err != nil {
				t.Error(err)
			}
			if loaded, err := site.Load(r); err != nil || loaded.Report.Set != set.Report.Set || !loaded.Fetched.Equal(b.currentTime()) {
				t.Errorf("Load(%s) = %+v, %v; want the imported set, fetched now", r, loaded, err)
			}
		}
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) == 0 {
		t.Fatalf("the directory has %d files (error: %v), want the imported bundles", len(entries), err)
	}
	for _, e := range entries {
		if info, err := e.Info(); err != nil || info.Mode() != 0o644 {
			t.Errorf("%s: file info = %v, %v; want mode 0644", e.Name(), info, err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	c, err := site.Collateral(ctx, b.newQuote(t, attest.SGX, ""))
	checkError(t, "cancelled", c, err, pcs.ErrTimeout)
	// After a month the bundles have expired.
	b.skew.Store(int64(31 * day))
	c, err = site.Collateral(t.Context(), b.newQuote(t, attest.SGX, ""))
	checkError(t, "expired", c, err, pcs.ErrExpired)
	set, err := site.Load(defaultRequest())
	checkError(t, "expired", set, err, pcs.ErrExpired)
}

// A bundle that was copied into the directory without the CA's chain still serves quotes, because they contain that chain.
func TestBareBundle(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	site := b.openDirectory(t, dir, nil)
	want, raw := b.fetchBundle(t, defaultRequest())
	if err := os.WriteFile(filepath.Join(dir, defaultRequest().String()+".json"), append(raw, '\n'), 0o600); err != nil {
		t.Fatal(err)
	}
	quote := b.newQuote(t, attest.SGX, "")
	if _, err := site.Collateral(t.Context(), quote); err != nil {
		t.Error(err)
	}
	set, err := site.Load(defaultRequest())
	checkError(t, "no chain", set, err, pcs.ErrNoIssuer)
	set, err = site.Import(raw, nil)
	checkError(t, "import, no chain", set, err, pcs.ErrNoIssuer)
	q, err := attest.Parse(quote)
	if err != nil {
		t.Fatal(err)
	}
	issuer, err := attest.PCKIssuer(q)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := site.Import(raw, issuer); err != nil {
		t.Fatal(err)
	}
	if set, err = site.Load(defaultRequest()); err != nil || set.Report.Set != want.Report.Set {
		t.Errorf("Load = %+v, %v; want the imported set", set, err)
	}
	// From now on the directory has the chain of that CA, and of that one only.
	if _, err := site.Import(raw, nil); err != nil {
		t.Error(err)
	}
	other := defaultRequest()
	other.CA = pcs.ProcessorCA
	_, raw = b.fetchBundle(t, other)
	set, err = site.Import(raw, nil)
	checkError(t, "other CA", set, err, pcs.ErrVerify)
}

// Import refuses corrupt, forged, outdated and expired bundles, and keeps the stored one.
func TestImportRefuses(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	set, raw := b.fetchBundle(t, defaultRequest())
	old, err := b.pki.Collateral(attest.SGX, simpki.DefaultFMSPC, startTime.Add(-day))
	if err != nil {
		t.Fatal(err)
	}
	older, err := old.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	if old, err = b.pki.Collateral(attest.SGX, simpki.DefaultFMSPC, startTime.Add(-40*day)); err != nil {
		t.Fatal(err)
	}
	oldest, err := old.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	site := b.openDirectory(t, t.TempDir(), nil)
	if _, err := site.Import(raw, set.PCKIssuer); err != nil {
		t.Fatal(err)
	}
	tampered := *set.Collateral
	tampered.PCKCRL = flipBit(tampered.PCKCRL, len(tampered.PCKCRL)-1)
	forged, err := tampered.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		bundle, issuer []byte
		is             error
	}{
		"nothing":            {nil, set.PCKIssuer, pcs.ErrCorrupt},
		"half":               {raw[:len(raw)/2], set.PCKIssuer, pcs.ErrCorrupt},
		"huge":               {make([]byte, attest.MaxCollateral+1), set.PCKIssuer, pcs.ErrCorrupt},
		"no chain":           {raw, []byte{}, pcs.ErrVerify},
		"another chain":      {raw, set.Collateral.TCBSigningChain, pcs.ErrVerify},
		"tampered list":      {forged, set.PCKIssuer, pcs.ErrVerify},
		"older than it was":  {older, set.PCKIssuer, pcs.ErrRollback},
		"older, known chain": {older, nil, pcs.ErrRollback},
		"expired":            {oldest, set.PCKIssuer, pcs.ErrExpired},
	} {
		got, err := site.Import(tc.bundle, tc.issuer)
		checkError(t, name, got, err, tc.is)
	}
	if kept, err := site.Load(defaultRequest()); err != nil || kept.Report.Set != set.Report.Set {
		t.Errorf("after the attacks: %v", err)
	}
	foreignPKI, err := simpki.New(simpki.Config{Seed: [32]byte{99}, Now: startTime})
	if err != nil {
		t.Fatal(err)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: foreignPKI.Root()})
	if err != nil {
		t.Fatal(err)
	}
	other := b.openDirectory(t, t.TempDir(), func(c *pcs.DirectoryConfig) { c.Verifier = verifier })
	got, err := other.Import(raw, set.PCKIssuer)
	checkError(t, "another root", got, err, pcs.ErrVerify)
}

// Save verifies a set again, and writes nothing if it is incomplete or does not match its request.
func TestSaveRefuses(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	site := b.openDirectory(t, dir, nil)
	good, _ := b.fetchBundle(t, defaultRequest())
	for name, tc := range map[string]struct {
		change func(*pcs.Set)
		is     error
	}{
		"wrong name":   {func(s *pcs.Set) { s.Request.TEE = attest.TDX }, pcs.ErrMismatch},
		"wrong family": {func(s *pcs.Set) { s.Request.FMSPC[0]++ }, pcs.ErrMismatch},
		"wrong number": {func(s *pcs.Set) { s.Request.Evaluation = 1 }, pcs.ErrMismatch},
		"no request":   {func(s *pcs.Set) { s.Request = pcs.Request{} }, pcs.ErrRequest},
		"path":         {func(s *pcs.Set) { s.Request.CA = "/../../platform" }, pcs.ErrRequest},
		"no parts":     {func(s *pcs.Set) { s.Collateral = nil }, pcs.ErrVerify},
		"empty parts":  {func(s *pcs.Set) { s.Collateral = new(attest.Collateral) }, pcs.ErrVerify},
		"no chain":     {func(s *pcs.Set) { s.PCKIssuer = nil }, pcs.ErrVerify},
	} {
		set := *good
		tc.change(&set)
		checkError(t, name, nil, site.Save(&set), tc.is)
	}
	checkError(t, "nil", nil, site.Save(nil), pcs.ErrRequest)
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 0 {
		t.Errorf("%v was written (%v)", entries, err)
	}
	if err := site.Save(good); err != nil {
		t.Error(err)
	}
}

// A TDX bundle under the file name of an SGX bundle is refused, and the error names the file.
func TestRenamedFile(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	site := b.openDirectory(t, dir, nil)
	r := defaultRequest()
	r.TEE = attest.TDX
	set, raw := b.fetchBundle(t, r)
	if _, err := site.Import(raw, set.PCKIssuer); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(filepath.Join(dir, r.String()+".json"), filepath.Join(dir, defaultRequest().String()+".json")); err != nil {
		t.Fatal(err)
	}
	c, err := site.Collateral(t.Context(), b.newQuote(t, attest.SGX, ""))
	checkError(t, "renamed", c, err, pcs.ErrMismatch)
	if e, _ := errors.AsType[*pcs.Error](err); e == nil || filepath.Base(e.Path) != defaultRequest().String()+".json" {
		t.Errorf("%v does not name the file", err)
	}
}

// Each update channel and evaluation number of a platform has its own file.
func TestDirectorySeparatesUpdatesAndEvaluations(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	set, raw := b.fetchBundle(t, defaultRequest())
	number := set.Report.Set.TCBEvaluation
	for name, change := range map[string]func(*pcs.DirectoryConfig){
		"sgx-518060000000-platform.json":          nil,
		"sgx-518060000000-platform-early.json":    func(c *pcs.DirectoryConfig) { c.Update = pcs.Early },
		"sgx-518060000000-platform-standard.json": func(c *pcs.DirectoryConfig) { c.Update = pcs.Standard },
		"sgx-518060000000-platform-e17.json":      func(c *pcs.DirectoryConfig) { c.Evaluation = number },
	} {
		if number != 17 {
			t.Fatalf("evaluation number %d", number)
		}
		site := b.openDirectory(t, dir, change)
		c, err := site.Collateral(t.Context(), b.newQuote(t, attest.SGX, ""))
		checkError(t, name, c, err, pcs.ErrNoBundle)
		if _, err := site.Import(raw, set.PCKIssuer); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			t.Error(err)
		}
		if _, err := site.Collateral(t.Context(), b.newQuote(t, attest.SGX, "")); err != nil {
			t.Error(err)
		}
	}
	site := b.openDirectory(t, dir, func(c *pcs.DirectoryConfig) { c.Evaluation = number + 1 })
	got, err := site.Import(raw, set.PCKIssuer)
	checkError(t, "another number", got, err, pcs.ErrMismatch)
}

// Load refuses damaged files, but tolerates the changes that an editor makes.
func TestBadFiles(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	site := b.openDirectory(t, dir, nil)
	set, raw := b.fetchBundle(t, defaultRequest())
	bundle, chain := filepath.Join(dir, defaultRequest().String()+".json"), filepath.Join(dir, "pck-platform.pem")
	for name, tc := range map[string]struct {
		bundle, chain []byte
		is            error
	}{
		"good":              {raw, set.PCKIssuer, nil},
		"empty":             {nil, set.PCKIssuer, pcs.ErrCorrupt},
		"half":              {raw[:len(raw)/2], set.PCKIssuer, pcs.ErrCorrupt},
		"huge":              {bytes.Repeat([]byte{' '}, attest.MaxCollateral+1), set.PCKIssuer, pcs.ErrCorrupt},
		"as long as may be": {append(bytes.Clone(raw), bytes.Repeat([]byte{' '}, attest.MaxCollateral-len(raw))...), set.PCKIssuer, nil},
		"one byte more":     {append(bytes.Clone(raw), bytes.Repeat([]byte{' '}, attest.MaxCollateral-len(raw)+1)...), set.PCKIssuer, pcs.ErrCorrupt},
		"empty chain":       {raw, nil, pcs.ErrCorrupt},
		"huge chain":        {raw, bytes.Repeat([]byte{' '}, attest.MaxSigningChain+1), pcs.ErrCorrupt},
		"another chain":     {raw, set.Collateral.TCBSigningChain, pcs.ErrVerify},
		"chain is no PEM":   {raw, []byte("chain"), pcs.ErrCorrupt},
		"chain with noise":  {raw, append([]byte("\n\n"), append(set.PCKIssuer, '\n')...), nil},
		"saved by editors":  {append([]byte("\ufeff"), bytes.ReplaceAll(raw, []byte(","), []byte(",\r\n  "))...), append([]byte("subject=CN\n"), set.PCKIssuer...), nil},
	} {
		if err := errors.Join(os.WriteFile(bundle, tc.bundle, 0o600), os.WriteFile(chain, tc.chain, 0o600)); err != nil {
			t.Fatal(err)
		}
		got, err := site.Load(defaultRequest())
		if tc.is != nil {
			checkError(t, name, got, err, tc.is)
		} else if err != nil || got.Report.Set != set.Report.Set {
			t.Errorf("%s: Load did not return the original set (error: %v)", name, err)
		}
	}
}

// The error for an expired bundle names its file, so that the operator knows which one to renew.
func TestExpiredFileIsNamed(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	site := b.openDirectory(t, dir, nil)
	set, _ := b.fetchBundle(t, defaultRequest())
	if err := site.Save(set); err != nil {
		t.Fatal(err)
	}
	b.skew.Store(int64(31 * day))
	got, err := site.Load(defaultRequest())
	checkError(t, "expired", got, err, pcs.ErrExpired)
	if e, ok := errors.AsType[*pcs.Error](err); !ok || e.Path != filepath.Join(dir, defaultRequest().String()+".json") {
		t.Errorf("%v does not name the file", err)
	}
}

// A named pipe in place of a bundle gives an error instead of blocking.
func TestPipe(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	if err := syscall.Mkfifo(filepath.Join(dir, defaultRequest().String()+".json"), 0o600); err != nil {
		t.Skip("no pipes here: ", err)
	}
	set, err := b.openDirectory(t, dir, nil).Load(defaultRequest())
	checkError(t, "pipe", set, err, pcs.ErrDisk)
}

// Beyond 512 bundles, Save deletes the oldest. It also deletes stale temporary files, but nothing unrelated.
func TestDirectoryIsBounded(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	temp := func(letter string) string { return ".tmp-" + strings.Repeat(letter, 26) }
	for name, at := range map[string]time.Time{temp("O"): time.Now().AddDate(0, 0, -1), temp("H"): time.Now().Add(-time.Hour), temp("N"): time.Now()} {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Chtimes(path, at, at)); err != nil {
			t.Fatal(err)
		}
	}
	folder := filepath.Join(dir, "sgx-folder.json") // a directory that is named like a bundle, and older than all of them
	if err := errors.Join(os.Mkdir(folder, 0o700), os.Chtimes(folder, startTime.AddDate(-1, 0, 0), startTime.AddDate(-1, 0, 0))); err != nil {
		t.Fatal(err)
	}
	names := []string{"notes.txt", "tdx-handbook.pdf"}
	for i := range 520 {
		r := defaultRequest()
		r.FMSPC = [6]byte{1, byte(i), byte(i >> 8)}
		names = append(names, r.String()+".json")
	}
	for i, name := range names {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte("x"), 0o600); err != nil {
			t.Fatal(err)
		}
		at := startTime.Add(time.Duration(i) * time.Second)
		if err := os.Chtimes(path, at, at); err != nil {
			t.Fatal(err)
		}
	}
	set, _ := b.fetchBundle(t, defaultRequest())
	if err := b.openDirectory(t, dir, nil).Save(set); err != nil {
		t.Fatal(err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 512+6 { // two unrelated files, a folder, the chain, and two recent temporary files
		t.Errorf("%d files (error: %v), want 518", len(entries), err)
	}
	for i, name := range names {
		_, err := os.Stat(filepath.Join(dir, name))
		if gone := i >= 2 && i < 2+520-511; gone != os.IsNotExist(err) {
			t.Errorf("stat file %d: %v, want deleted: %t", i, err, gone)
		}
	}
}

// A reader always sees a complete file while a second Directory, like another process, writes it.
func TestAtomicWrites(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	set, _ := b.fetchBundle(t, defaultRequest())
	writer, reader := b.openDirectory(t, dir, nil), b.openDirectory(t, dir, nil)
	if err := writer.Save(set); err != nil {
		t.Fatal(err)
	}
	done := make(chan error)
	go func() {
		for range 20 {
			if err := writer.Save(set); err != nil {
				done <- err
				return
			}
		}
		done <- nil
	}()
	reads := 0
	for {
		select {
		case err := <-done:
			if err != nil || reads == 0 {
				t.Errorf("%d reads: %v", reads, err)
			}
			return
		default:
		}
		if _, err := reader.Load(defaultRequest()); err != nil {
			t.Error(err)
		}
		reads++
	}
}

func TestDirectoryConfig(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		config pcs.DirectoryConfig
		is     error
	}{
		"zero":        {pcs.DirectoryConfig{}, pcs.ErrConfig},
		"no verifier": {pcs.DirectoryConfig{Path: t.TempDir()}, pcs.ErrConfig},
		"no path":     {pcs.DirectoryConfig{Verifier: b.verifier}, pcs.ErrDisk},
		"absent":      {pcs.DirectoryConfig{Verifier: b.verifier, Path: file + "x"}, pcs.ErrDisk},
		"file":        {pcs.DirectoryConfig{Verifier: b.verifier, Path: file}, pcs.ErrDisk},
		"update":      {pcs.DirectoryConfig{Verifier: b.verifier, Path: t.TempDir(), Update: "x"}, pcs.ErrConfig},
	} {
		d, err := pcs.OpenDirectory(tc.config)
		checkError(t, name, nil, err, tc.is)
		if d != nil {
			t.Errorf("%s: got a directory together with the error", name)
		}
	}
	set, err := b.openDirectory(t, t.TempDir(), nil).Load(pcs.Request{})
	checkError(t, "zero request", set, err, pcs.ErrRequest)
	c, err := b.openDirectory(t, t.TempDir(), nil).Collateral(t.Context(), bytes.Repeat([]byte{3}, 100))
	checkError(t, "no quote", c, err, pcs.ErrRequest)
}

// Pruning keeps a user's files with similar names. The directory may be a command's working directory.
func TestUnrelatedFilesAreKept(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	old := b.currentTime().Add(-30 * day)
	others := []string{".tmp-thesis.txt", "sgx-notes.json"}
	for _, name := range others {
		if err := errors.Join(os.WriteFile(filepath.Join(dir, name), []byte("mine"), 0o600), os.Chtimes(filepath.Join(dir, name), old, old)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 512 {
		name := filepath.Join(dir, fmt.Sprintf("sgx-%012x-platform.json", i))
		if err := errors.Join(os.WriteFile(name, []byte("{}"), 0o600), os.Chtimes(name, b.currentTime(), b.currentTime())); err != nil {
			t.Fatal(err)
		}
	}
	d, err := pcs.OpenDirectory(pcs.DirectoryConfig{Path: dir, Verifier: b.verifier, Clock: b.currentTime})
	if err != nil {
		t.Fatal(err)
	}
	set, err := b.newClient(t, nil).Fetch(t.Context(), defaultRequest())
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Save(set); err != nil {
		t.Fatal(err)
	}
	for _, name := range others {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			t.Error(err)
		}
	}
	if left, err := filepath.Glob(filepath.Join(dir, "sgx-*-platform.json")); err != nil || len(left) != 512 {
		t.Errorf("%d sets are kept, %v", len(left), err)
	}
}
