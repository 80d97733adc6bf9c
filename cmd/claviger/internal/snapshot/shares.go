package snapshot

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"filippo.io/age"
	"filippo.io/age/armor"

	"github.com/claviger/claviger/cmd/internal/clearshare"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

// MaxShareFile bounds an encrypted share, or a file with age keys, in bytes.
const MaxShareFile = 64 << 10

// ShareFiles returns the encrypted recovery shares in an operators' folder, relative to it.
func ShareFiles(dir string) []string {
	names, _ := fs.Glob(os.DirFS(dir), "*/data/shares*/share-*.age")
	return names
}

// RenewalOf identifies the recovery key that a share file belongs to. It returns N for a share in a directory shares-N, and 0
// for a share that the bootstrap wrote. Within one history, a later recovery key has a higher number.
func RenewalOf(name string) uint64 {
	number, _ := strconv.ParseUint(strings.TrimPrefix(path.Base(path.Dir(name)), "shares-"), 10, 64)
	return number
}

// IsEncryptedShare reports whether text is a complete age file in ASCII armor. Only a rehearsal shows that it decrypts.
func IsEncryptedShare(text []byte) bool {
	file, err := io.ReadAll(unarmor(text))
	return err == nil && bytes.HasPrefix(file, []byte("age-encryption.org/"))
}

// unarmor decodes ASCII armor, also if a mail program has indented it or added blank lines.
func unarmor(text []byte) io.Reader {
	var clean []byte
	for line := range bytes.Lines(text) {
		if line = bytes.TrimSpace(line); len(line) > 0 {
			clean = fmt.Appendf(clean, "%s\n", line)
		}
	}
	return armor.NewReader(bytes.NewReader(clean))
}

// FindShare searches operators' folders for the shares that the age key in keyFile decrypts, and returns the path of the
// one that opens the newest wrapped roots there. The number of its directory only breaks a tie, because a restore can lose a
// renewal, whose number is then used again. Among equal shares, it prefers the one in the earliest of dirs.
func FindShare(s *cli.Streams, keyFile string, dirs ...string) (found string, err error) {
	if _, err := readIdentities(s, []string{keyFile}); err != nil { // fail early, because the loop below ignores errors
		return "", err
	}
	generations := wrappedGenerations(dirs)
	var best []uint64
	for _, dir := range slices.Backward(dirs) { // backward, so that the earliest folder wins a tie
		for _, name := range ShareFiles(dir) {
			text, err := ReadShare(s, filepath.Join(dir, name), []string{keyFile})
			if err != nil {
				continue
			}
			share, _ := clearshare.Parse(text) // a malformed share opens no roots, and the caller reports it if there is no other
			clear(text)
			rank := []uint64{generations[share.Key], RenewalOf(name)}
			if slices.Compare(rank, best) >= 0 {
				found = filepath.Join(dir, name)
				best = rank
			}
		}
	}
	if found == "" {
		return "", cli.Usagef("%s decrypts none of the shares in %s. A git clone has none, so specify your encrypted share with --share, or copy the folder collected from another operator", keyFile, dirs[len(dirs)-1])
	}
	return found, nil
}

// WrappedFiles returns the files with wrapped root secrets in an operators' folder, relative to it.
func WrappedFiles(dir string) []string {
	names, _ := fs.Glob(os.DirFS(dir), "*/data/roots-*.wrapped")
	return names
}

// wrappedGenerations maps the hash of each recovery key to the newest root generation that is wrapped for it in the folders.
// Nothing authenticates that, but a wrong result only selects a share with which the enclave finds less.
func wrappedGenerations(dirs []string) map[api.ID]uint64 {
	const maxWrappedFile = 1 << 20
	generations := map[api.ID]uint64{}
	for _, dir := range dirs {
		for _, name := range WrappedFiles(dir) {
			var generation uint64
			if _, err := fmt.Sscanf(path.Base(name), "roots-%d-", &generation); err != nil {
				continue
			}
			var wrapped struct { // as kds.WrapSecrets writes it
				_           struct{} `cbor:",toarray"`
				Label       string
				Identity    []byte
				RecoveryKey [32]byte
				Sealed      []byte
			}
			raw, err := durable.Read(filepath.Join(dir, name), maxWrappedFile)
			if err == nil && api.UnmarshalCanonical(raw, maxWrappedFile, &wrapped) == nil {
				generations[wrapped.RecoveryKey] = max(generations[wrapped.RecoveryKey], generation)
			}
		}
	}
	return generations
}

// ReadShare returns the text of a share. It decrypts an encrypted one in memory, with the age keys in keyFiles.
func ReadShare(s *cli.Streams, name string, keyFiles []string) ([]byte, error) {
	raw, err := s.ReadText(name, MaxShareFile)
	if err != nil || !bytes.Contains(raw, []byte(armor.Header)) {
		return raw, err
	}
	if len(keyFiles) == 0 {
		return nil, cli.Usagef("%s is encrypted; add --share-key with the key that decrypts it", name)
	}
	identities, err := readIdentities(s, keyFiles)
	if err != nil {
		return nil, err
	}
	plain, err := age.Decrypt(unarmor(raw), identities...)
	if _, wrongKey := errors.AsType[*age.NoIdentityMatchError](err); wrongKey {
		return nil, fmt.Errorf("%s is encrypted for another share key; the name of your share has the first digits of your operator key", name)
	}
	if err != nil {
		return nil, fmt.Errorf("%s is damaged: %w", name, err)
	}
	return io.ReadAll(io.LimitReader(plain, clearshare.MaxFile))
}

func readIdentities(s *cli.Streams, keyFiles []string) (all []age.Identity, err error) {
	for _, name := range keyFiles {
		raw, err := s.ReadKeyText(name, MaxShareFile)
		if err != nil {
			return nil, err
		}
		identities, err := age.ParseIdentities(bytes.NewReader(raw))
		if err != nil { // err is not shown, because it could quote a secret
			return nil, cli.Usagef("%s has no plain age key. For a hardware key or a passphrase, pipe the output of 'age --decrypt' to --share -", name)
		}
		all = append(all, identities...)
	}
	return all, nil
}
