package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"

	"github.com/hiddeco/sshsig"
	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/govern"
)

// errSSHKeygen reports that a key can only be used through ssh-keygen, which is not installed.
var errSSHKeygen = errors.New("this key needs ssh-keygen, which is not installed here: install OpenSSH, or write the statement to a file with --out and sign it on another machine")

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
	signature, err := sshsig.Sign(bytes.NewReader(text), signer, sshsig.HashSHA512, govern.Namespace)
	if err != nil {
		return nil, err
	}
	return signature.Marshal(), nil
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

// Sign signs a text with the SSH key in a file. It prefers ssh-keygen, which supports agents, security keys and
// passphrases. It signs in this process if ssh-keygen is not installed, or would not be able to read the key's format.
func Sign(ctx context.Context, s *cli.Streams, key string, text []byte) ([]byte, error) {
	signature, err := signWithFile(ctx, s, key, text)
	if err != nil {
		return nil, Coded(CodeSigningFailed, err)
	}
	return signature, nil
}

func signWithFile(ctx context.Context, s *cli.Streams, key string, text []byte) ([]byte, error) {
	if isHexKey(key) {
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

var hexKey = regexp.MustCompile(`^\s*[0-9a-fA-F]{64}\s*$`)

// isHexKey reports whether a file has one of Claviger's own keys, which ssh-keygen would report as missing.
func isHexKey(file string) bool {
	raw := peekAtKey(file)
	defer clear(raw)
	text, _ := textfile.Text(raw)
	defer clear(text)
	return hexKey.Match(text)
}

// publicKeyOf returns the public half of a key file, without asking for a passphrase. It returns false if it cannot tell.
func publicKeyOf(file string) (govern.Key, bool) {
	raw := peekAtKey(file)
	defer clear(raw)
	text, _ := textfile.Text(raw)
	defer clear(text)

	var public ssh.PublicKey
	signer, err := ssh.ParsePrivateKey(text)
	if err == nil {
		public = signer.PublicKey()
	} else if locked, ok := errors.AsType[*ssh.PassphraseMissingError](err); ok {
		public = locked.PublicKey
	}
	if public != nil {
		key, err := govern.ParseWire(public.Marshal())
		return key, err == nil
	}
	// The key is in an agent, or is a security key.
	line := peekAtKey(strings.TrimSuffix(file, ".pub") + ".pub")
	key, err := govern.ParseKey(strings.TrimSpace(string(line)))
	return key, err == nil
}
