package gate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/hiddeco/sshsig"
	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/govern"
)

// errSSHKeygen reports that a key can only be used through ssh-keygen, which is not installed.
var errSSHKeygen = errors.New("this key needs ssh-keygen, which is not installed here: install OpenSSH, or write the statement to a file with --out and sign it on another machine")

var errNotCleared = errors.New("internal error: this statement has not been checked, so it was not signed")

// maxSSHKey is the maximum size of an SSH key file, in bytes.
const maxSSHKey = 32 << 10

// signInProcess signs without OpenSSH. It supports only a private key without a passphrase, such as that of 'claviger dev'.
func signInProcess(s *cli.Streams, key string, text []byte) ([]byte, error) {
	raw, err := s.ReadText(key, maxSSHKey)
	if err != nil {
		return nil, err
	}
	defer clear(raw)
	signer, err := ssh.ParsePrivateKey(raw)
	if err != nil && isReformattedKey(key) {
		return nil, fmt.Errorf("%s: %w; ssh-keygen reads it only as ASCII with LF line ends, also after the last line", key, err)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", key, errSSHKeygen)
	}
	return SignWith(signer, Clearance{text: text})
}

// isReformattedKey reports whether a CI system or an editor has saved a private key in a way that ssh-keygen cannot read.
func isReformattedKey(file string) bool {
	raw := peekAtKey(file)
	defer clear(raw)
	text, _ := textfile.Text(raw)
	defer clear(text)
	const label = " OPENSSH PRIVATE KEY-----"
	intact := bytes.HasPrefix(raw, []byte("-----BEGIN"+label+"\n")) && bytes.Contains(raw, []byte("END"+label+"\n"))
	return !intact && bytes.Contains(text, []byte(label))
}

// Clearance is the permission to sign one text. The zero value permits nothing.
type Clearance struct{ text []byte }

// Text returns the text, for a key that signs it on another machine.
func (c Clearance) Text() []byte { return c.text }

// Sign signs a cleared text with the SSH key in a file. It prefers ssh-keygen, which supports agents, security keys and
// passphrases. It signs in this process if ssh-keygen is not installed, or would not be able to read the key's format.
func Sign(ctx context.Context, s *cli.Streams, key string, cleared Clearance) ([]byte, error) {
	if cleared.text == nil {
		return nil, errNotCleared
	}
	signature, err := signWithFile(ctx, s, key, cleared.text)
	if err != nil {
		return nil, &Refusal{error: err, Code: CodeSigningFailed}
	}
	return signature, nil
}

// SignWith is like Sign, for a key in memory.
func SignWith(key ssh.Signer, cleared Clearance) ([]byte, error) {
	if cleared.text == nil {
		return nil, errNotCleared
	}
	signature, err := sshsig.Sign(bytes.NewReader(cleared.text), key, sshsig.HashSHA512, govern.Namespace)
	if err != nil {
		return nil, err
	}
	return signature.Marshal(), nil
}

// ClearRead clears a text that changes nothing, such as a read request. It refuses one that needs a Verdict.
func ClearRead(text []byte) (Clearance, error) {
	if st, err := govern.Parse(text); err == nil && st.Kind != govern.Read && st.Kind != govern.ReadAudit {
		return Clearance{}, errNotCleared
	}
	if _, err := govern.ParseSecret(text); err == nil {
		return Clearance{}, errNotCleared
	}
	if _, err := govern.ParseRepairList(text); err == nil {
		return Clearance{}, errNotCleared
	}
	return Clearance{text: text}, nil
}

// SignRead signs a text that ClearRead accepts.
func SignRead(ctx context.Context, s *cli.Streams, key string, text []byte) ([]byte, error) {
	cleared, err := ClearRead(text)
	if err != nil {
		return nil, err
	}
	return Sign(ctx, s, key, cleared)
}

func signWithFile(ctx context.Context, s *cli.Streams, key string, text []byte) ([]byte, error) {
	if IsHexKey(key) {
		return nil, fmt.Errorf("%s is not an SSH key: it has 64 hex digits, like an operator's key. Policies and secrets are signed with the SSH key of a team member, approver or writer", key)
	}
	program, err := exec.LookPath("ssh-keygen")
	if err != nil || isReformattedKey(key) {
		return signInProcess(s, key, text)
	}
	var out, stderr bytes.Buffer
	sign := exec.CommandContext(ctx, program, "-q", "-Y", "sign", "-n", govern.Namespace, "-f", key)
	sign.Env = slices.Clone(s.Env)
	sign.Stdin = bytes.NewReader(text)
	sign.Stdout = &out
	sign.Stderr = io.MultiWriter(&stderr, s.Err)
	if err := sign.Run(); err != nil {
		return nil, fmt.Errorf("ssh-keygen did not sign with %s: %w: %s", key, err, strings.TrimSpace(stderr.String()))
	}
	return govern.ParseSignature(out.Bytes())
}

// peekAtKey returns the content of a key file. It returns nil for a pipe, which can be read only once, and after an error,
// which signing reports.
func peekAtKey(file string) []byte {
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() || info.Size() > maxSSHKey {
		return nil
	}
	raw, _ := os.ReadFile(file)
	return raw
}

var hexKey = lazyregexp.New(`^\s*[0-9a-fA-F]{64}\s*$`)

// IsHexKey reports whether a file has one of Claviger's own keys, which ssh-keygen would report as missing.
func IsHexKey(file string) bool {
	raw := peekAtKey(file)
	defer clear(raw)
	text, _ := textfile.Text(raw)
	defer clear(text)
	return hexKey.Match(text)
}
