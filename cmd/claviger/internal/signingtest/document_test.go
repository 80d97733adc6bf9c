//go:build unix

package signingtest

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"
)

const policyName = "acme/shop"

// The names that scripts use. A TDX build is an image on a firmware, as in tdx1@fw2.
var (
	approverNames = []string{"alice", "bob", "carol", "dave"}
	writerNames   = []string{"pipeline", "deployer"}
	enclaveNames  = []string{"sgx1", "sgx2", "sgx3"}
	imageNames    = []string{"tdx1", "tdx2"}
	firmwareNames = []string{"fw1", "fw2", "fw3"}

	keyNames = slices.Concat(approverNames, writerNames)
	keys     = newKeys()
)

type sshKey struct {
	private           ed25519.PrivateKey
	wire              []byte
	line, fingerprint string
}

func newKeys() map[string]sshKey {
	all := map[string]sshKey{}
	for _, name := range keyNames {
		seed := sha256.Sum256([]byte(name))
		private := ed25519.NewKeyFromSeed(seed[:])
		public := must(ssh.NewPublicKey(private.Public()))
		line := fmt.Sprintf("%s %s", bytes.TrimSpace(ssh.MarshalAuthorizedKey(public)), name)
		all[name] = sshKey{private, public.Marshal(), line, ssh.FingerprintSHA256(public)}
	}
	return all
}

// ownersOf returns the names of the keys in some SSH signatures or public keys.
func ownersOf(blobs [][]byte) (names []string) {
	for _, name := range keyNames {
		if slices.ContainsFunc(blobs, func(blob []byte) bool { return bytes.Contains(blob, keys[name].wire) }) {
			names = append(names, name)
		}
	}
	return names
}

func commentsOf(lines []string) (names []string) {
	for _, line := range lines {
		names = append(names, line[strings.LastIndexByte(line, ' ')+1:])
	}
	slices.Sort(names)
	return names
}

func measure(name string) string {
	sum := sha512.Sum384([]byte(name))
	return hex.EncodeToString(sum[:])
}

func nameOfMeasurement(value string) string {
	for _, name := range slices.Concat(enclaveNames, imageNames, firmwareNames) {
		if strings.HasPrefix(measure(name), value) {
			return name
		}
	}
	return value
}

// document is the model's own reading of a policy's file.
type document struct {
	Policy    string  `json:"policy"`
	Allow     []entry `json:"allow,omitempty"`
	Freshness string  `json:"freshness,omitempty"`
	Approvers struct {
		Threshold int      `json:"threshold"`
		Keys      []string `json:"keys"`
	} `json:"approvers"`
	Writers []string  `json:"writers,omitempty"`
	Keys    []keyRule `json:"keys,omitempty"`
}

type keyRule struct {
	Name string `json:"name"`
}

type entry struct {
	SGX struct {
		Enclave string `json:"enclave,omitempty"`
		Signer  string `json:"signer,omitempty"`
		Product int    `json:"product,omitempty"`
		MinSVN  int    `json:"min_svn,omitempty"`
	} `json:"sgx,omitzero"`
	TDX struct {
		MRTD  string `json:"mrtd"`
		RTMR0 string `json:"rtmr0"`
		RTMR1 string `json:"rtmr1"`
		RTMR2 string `json:"rtmr2"`
	} `json:"tdx,omitzero"`
	TCB struct {
		Accept []string `json:"accept,omitempty"`
	} `json:"tcb,omitzero"`
}

// vendor names the entry that allows all enclaves of one signer, from a minimum SVN.
const vendor = "vendor"

func newEntry(build string) (e entry) {
	image, firmware, isTDX := strings.Cut(build, "@")
	switch {
	case isTDX:
		e.TDX.MRTD = measure(firmware)
		e.TDX.RTMR0 = measure("machine size")
		e.TDX.RTMR1 = measure(image)
		e.TDX.RTMR2 = measure(image + " initrd")
	case build == vendor:
		e.SGX.Signer = measure(vendor)[:64]
		e.SGX.Product = 1
		e.SGX.MinSVN = 1
	default:
		e.SGX.Enclave = measure(build)[:64]
	}
	return e
}

func (e entry) buildName() string {
	switch {
	case e.SGX.Signer != "":
		return vendor
	case e.SGX.Enclave != "":
		return nameOfMeasurement(e.SGX.Enclave)
	}
	return nameOfMeasurement(e.TDX.RTMR1) + "@" + nameOfMeasurement(e.TDX.MRTD)
}

func (e entry) constraint() string {
	if e.SGX.Enclave != "" {
		return "C:" + e.SGX.Enclave
	}
	return fmt.Sprintf("TD:%s RTMR0:%s RTMR1:%s RTMR2:%s", e.TDX.MRTD, e.TDX.RTMR0, e.TDX.RTMR1, e.TDX.RTMR2)
}

func (d document) buildNames() (names []string) {
	for _, e := range d.Allow {
		names = append(names, e.buildName())
	}
	return names
}

func (d document) text() string { return string(must(json.Marshal(d))) }

// withEdits returns a copy of d, changed by the options add, drop, firmware, strict, lax, svn, threshold, freshness
// and keys.
func (d document) withEdits(s step) (edited document) {
	check(json.Unmarshal([]byte(d.text()), &edited))
	for _, name := range slices.Concat(s.list("drop"), s.list("add")) {
		edited.dropName(name)
	}
	for _, name := range s.list("add") {
		edited.addName(name)
	}
	entries := edited.Allow
	edited.Allow = nil
	for _, e := range entries {
		e = e.withEdits(s)
		if !slices.Contains(edited.buildNames(), e.buildName()) {
			edited.Allow = append(edited.Allow, e)
		}
	}
	edited.Approvers.Threshold = min(s.number("threshold", d.Approvers.Threshold), len(edited.Approvers.Keys))
	edited.Freshness = cmp.Or(s.option("freshness"), d.Freshness)
	if s.option("keys") != "" {
		edited.Keys = nil
	}
	for _, name := range s.list("keys") {
		edited.Keys = append(edited.Keys, keyRule{name})
	}
	return edited
}

func (e entry) withEdits(s step) entry {
	switch e.buildName() {
	case s.option("strict"):
		e.TCB.Accept = []string{"UpToDate"}
	case s.option("lax"):
		e.TCB.Accept = nil
	}
	if e.TDX.MRTD != "" && s.option("firmware") != "" {
		e.TDX.MRTD = measure(s.option("firmware"))
	}
	if e.SGX.Signer != "" {
		e.SGX.MinSVN = s.number("svn", e.SGX.MinSVN)
	}
	return e
}

func (d *document) addName(name string) {
	switch {
	case slices.Contains(approverNames, name):
		d.Approvers.Keys = append(d.Approvers.Keys, keys[name].line)
	case slices.Contains(writerNames, name):
		d.Writers = append(d.Writers, keys[name].line)
	default:
		d.Allow = append(d.Allow, newEntry(name))
	}
}

func (d *document) dropName(name string) {
	isKey := func(line string) bool { return line == keys[name].line }
	d.Approvers.Keys = slices.DeleteFunc(d.Approvers.Keys, isKey)
	d.Writers = slices.DeleteFunc(d.Writers, isKey)
	d.Allow = slices.DeleteFunc(d.Allow, func(e entry) bool { return e.buildName() == name })
}
