package main

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// keepToken has the cluster judge a quote and sign the result.
func (s *site) keepToken(dir string) error {
	a := attestation{Nonce: []byte("compat nonce")}
	nonce := base64.URLEncoding.EncodeToString(a.Nonce)
	ask := []string{"attest", "--sim", "world.json", "--machine", "app", "--image", "orders", "--constraint", orders, "--nonce", nonce, "--token-out"}
	if err := errors.Join(s.claviger(nil, append(ask, "result.jwt")...), s.claviger(nil, append(ask, "ed25519.jwt", "--token-alg", "Ed25519")...)); err != nil {
		return err
	}
	jwks, err := s.c.output(s.dir, nil, filepath.Join(s.bin, "claviger"), "attest", "jwks", "--cluster", "cluster.json")
	if err != nil {
		return err
	}
	if err := os.WriteFile(s.path("jwks.json"), jwks, 0o600); err != nil {
		return err
	}
	return s.keepAt(a, dir, "result.jwt", "ed25519.jwt", "jwks.json", "cluster.json")
}

// keepAt moves files to a folder, beside the time and what else belongs to them. The cluster file stays.
func (s *site) keepAt(a attestation, dir string, names ...string) error {
	a.At = time.Now().UTC().Truncate(time.Second)
	raw, err := json.MarshalIndent(a, "", " ")
	if err != nil {
		return err
	}
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, "attest.json"), append(raw, '\n'), 0o644)); err != nil {
		return err
	}
	for _, name := range names {
		raw, err := os.ReadFile(s.path(name))
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, name), raw, 0o644); err != nil {
			return err
		}
		if name != "cluster.json" {
			if err := os.Remove(s.path(name)); err != nil {
				return err
			}
		}
	}
	return nil
}

// keepCollateral fetches collateral from the simulated Intel into a directory, and exports a bundle.
func (s *site) keepCollateral(dir string) error {
	if err := errors.Join(
		s.claviger(nil, "sim", "quote", "--sim", "world.json", "--machine", "laptop", "--image", "orders", "--kind", "tdx", "--out", "quote.bin", "--root-out", "root.pem"),
		s.start("pcs", "claviger", "sim", "pcs", "--sim", "world.json", "--port", s.ports["7400"]),
	); err != nil {
		return err
	}
	url := "http://127.0.0.1:" + s.ports["7400"]
	if err := s.until("collateral is fetched", "pcs", func() bool {
		return s.claviger(nil, "collateral", "fetch", "--quote", "quote.bin", "--url", url, "--root", "root.pem", "--collateral-dir", "cache") == nil
	}); err != nil {
		return err
	}
	if err := s.claviger(nil, "collateral", "export", "--collateral-dir", "cache", "--quote", "quote.bin", "--root", "root.pem", "--out", "bundle.json"); err != nil {
		return err
	}
	names := []string{"quote.bin", "root.pem", "bundle.json"}
	chains, err := filepath.Glob(s.path("pck-*.pem"))
	if err != nil {
		return err
	}
	for _, name := range chains {
		names = append(names, filepath.Base(name))
	}
	parts, err := s.splitBundle()
	if err != nil {
		return err
	}
	names = append(names, parts...)
	if err := copyTree(filepath.Join(dir, "cache"), s.path("cache")); err != nil {
		return err
	}
	return errors.Join(os.RemoveAll(s.path("cache")), s.keepAt(attestation{}, dir, names...))
}

// splitBundle writes the parts of bundle.json to files of their own, and a line of batch input that names them.
func (s *site) splitBundle() ([]string, error) {
	var bundle map[string]any
	if err := s.load("bundle.json", &bundle); err != nil {
		return nil, err
	}
	line := map[string]string{"id": "stored", "quote": "quote.bin", "at": time.Now().UTC().Format(time.RFC3339)}
	names := []string{"lines.jsonl"}
	for member, field := range map[string]string{"tcb_info": "tcb_info", "qe_identity": "qe_identity", "tcb_signing_chain": "tcb_chain", "pck_crl": "pck_crl", "root_crl": "root_crl"} {
		text, _ := bundle[member].(string)
		raw, err := base64.StdEncoding.DecodeString(text)
		if err != nil || len(raw) == 0 {
			return nil, fmt.Errorf("bundle.json has no %s: %w", member, err)
		}
		line[field] = "part-" + field
		names = append(names, line[field])
		if err := os.WriteFile(s.path(line[field]), raw, 0o600); err != nil {
			return nil, err
		}
	}
	raw, err := json.Marshal(line)
	if err != nil {
		return nil, err
	}
	return names, os.WriteFile(s.path("lines.jsonl"), append(raw, '\n'), 0o600)
}

func (s *site) keepWorld(dir string) error {
	raw, err := os.ReadFile(s.path("world.json"))
	if err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, "world.json"), raw, 0o644), s.c.probe("sealing", "write", dir))
}
