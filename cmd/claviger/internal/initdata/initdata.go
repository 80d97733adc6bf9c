// Package initdata hashes the init data of a Confidential Containers pod. Init data is a TOML document that contains the Kata agent's policy.
// The host puts its hash into MRCONFIGID (TDX) or HOST_DATA (SEV-SNP), and the guest compares the two at boot.
// Kata 4.1 does not always make that comparison, so the hash does not protect a pod from its host: see docs/how-to/kubernetes.md.
package initdata

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"errors"
	"fmt"
	"hash"
	"io"
	"regexp"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/textfile"
)

// Help describes the flag --init-data.
const Help = "`file` with a pod's init data: the TOML document, or a manifest with the annotation cc_init_data"

const maxSize = 4 << 20 // bytes, before and after decompression

var (
	algorithms = map[string]func() hash.Hash{"sha256": sha256.New, "sha384": sha512.New384, "sha512": sha512.New}
	imageRule  = regexp.MustCompile(`(?m)^[^#\n]*image_security_policy`)
	unsafeRule = regexp.MustCompile(`(?m)^\s*default\s+(ExecProcessRequest|CreateContainerRequest|SetPolicyRequest|AllowRequestsFailingPolicy)\s*:?=\s*true`)
)

// Digest returns the value of MRCONFIGID for the init data in a file. HOST_DATA is its first 32 bytes. If name is empty, the
// digest is all zeros. Digest also prints warnings about init data that leaves the pod open to its host.
func Digest(s *cli.Streams, name string) (digest [48]byte, err error) {
	if name == "" {
		return digest, nil
	}
	raw, err := s.ReadFile(name, maxSize)
	if err != nil {
		return digest, err
	}
	d, raw, err := parseFile(raw)
	if err != nil {
		return digest, cli.Usagef("--init-data %s: %w", name, err)
	}

	if rules := d.Data["policy.rego"]; rules == "" {
		s.Notice("warning: the init data has no policy.rego, so the guest's default agent policy applies. It usually lets the host read the pod's keys; generate a policy with genpolicy")
	} else if rule := unsafeRule.FindStringSubmatch(rules); rule != nil {
		s.Notice("warning: the agent policy sets " + rule[1] + " to true, so the host can read the pod's keys; generate a policy with genpolicy")
	}
	if !imageRule.MatchString(d.Data["cdh.toml"]) {
		s.Notice("warning: the init data has no image_security_policy in cdh.toml. genpolicy does not pin images, so the host may be able to substitute its own and read the pod's keys; see docs/how-to/kubernetes.md")
	}
	if bytes.Contains(raw, []byte("\r\n")) {
		s.Notice("warning: the init data has CRLF line endings, which are part of the hash; the pod's annotation must contain exactly the same bytes")
	}

	h := algorithms[d.Algorithm]()
	h.Write(raw)
	copy(digest[:], h.Sum(nil)) // truncates, or pads with zeros
	return digest, nil
}

// parseFile returns the init data in a file, with the exact bytes that the guest hashes.
func parseFile(raw []byte) (document, []byte, error) {
	text, err := textfile.Text(raw)
	if err != nil {
		return document{}, nil, err
	}
	// Try TOML first, because the agent policy in a TOML document may mention the annotation's name.
	d, tomlErr := parseTOML(text)
	if tomlErr == nil {
		if !bytes.Equal(text, raw) {
			return d, nil, errors.New("the hash covers the file's exact bytes; save it as plain UTF-8 with LF line endings, without a byte order mark or a Markdown fence")
		}
		return d, raw, d.checkHeader()
	}
	if !bytes.Contains(text, []byte(annotationName)) {
		return d, nil, fmt.Errorf("expected init data in TOML, or a manifest with a cc_init_data annotation: %w", tomlErr)
	}
	return parseManifest(text)
}

// parseManifest returns the init data in a manifest's annotation, with its exact bytes.
func parseManifest(text []byte) (document, []byte, error) {
	value, err := findAnnotation(text)
	if err != nil {
		return document{}, nil, err
	}
	raw, err := decodeAnnotation(value)
	if err != nil {
		return document{}, nil, fmt.Errorf("cannot decode the cc_init_data annotation: %w; create its value with 'gzip <initdata.toml | base64 -w0'", err)
	}
	d, err := parseTOML(raw)
	if err != nil {
		return d, nil, fmt.Errorf("expected init data in TOML in the cc_init_data annotation: %w", err)
	}
	return d, raw, d.checkHeader()
}

func (d document) checkHeader() error {
	switch {
	case algorithms[d.Algorithm] == nil:
		return fmt.Errorf(`unknown algorithm %.40q; set algorithm to "sha256", "sha384" or "sha512", above [data]`, d.Algorithm)
	case d.Version != "0.1.0":
		return fmt.Errorf(`unknown version %.40q; set version to "0.1.0", above [data]`, d.Version)
	}
	return nil
}

func decodeAnnotation(value string) ([]byte, error) {
	r, err := gzip.NewReader(base64.NewDecoder(base64.StdEncoding, strings.NewReader(value)))
	if err != nil {
		return nil, err
	}
	raw, err := io.ReadAll(io.LimitReader(r, maxSize+1))
	if len(raw) > maxSize {
		return nil, fmt.Errorf("it expands to more than %d bytes", maxSize)
	}
	return raw, err
}
