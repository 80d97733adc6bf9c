//go:build unix

package signingtest

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
)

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

// measure returns the value by which an entry names an enclave, a signer, an image or a firmware.
func measure(name string) string {
	switch {
	case name == vendor:
		return fmt.Sprintf("%x", imageOf(vendor+"@1").MRSigner())
	case slices.Contains(firmwareNames, name):
		return fmt.Sprintf("%x", imageOf(imageNames[0]+"@"+name).MRTD())
	case slices.Contains(imageNames, name):
		return fmt.Sprintf("%x", imageOf(name+"@"+firmwareNames[0]).RTMR(1))
	}
	return fmt.Sprintf("%x", imageOf(name).MREnclave())
}

func measureInitrd(image string) string {
	return fmt.Sprintf("%x", sim.Image{Kind: enclave.TDX, Name: image}.RTMR(2))
}

// imageOf returns the simulated program of a workload, such as sgx1, tdx1@fw2, or vendor@3 for the SVN 3.
func imageOf(workload string) sim.Image {
	name, variant, _ := strings.Cut(workload, "@")
	switch {
	case name == vendor:
		return sim.Image{Kind: enclave.SGX, Name: workload, Signer: vendor, ProdID: 1, SVN: uint16(must(strconv.Atoi(variant)))}
	case variant != "":
		return sim.Image{Kind: enclave.TDX, Name: name, Firmware: uint16(slices.Index(firmwareNames, variant))}
	}
	return sim.Image{Kind: enclave.SGX, Name: name}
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
	Name string `json:"name,omitempty"`
	SGX  struct {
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
	NitroTPM json.RawMessage `json:"nitro_tpm,omitempty"`
	TCB      struct {
		Accept []string `json:"accept,omitempty"`
	} `json:"tcb,omitzero"`
}

// vendor names the entry that allows all enclaves of one signer, from a minimum SVN.
const vendor = "vendor"

// guestImage names the entry that 'guest publish' adds. That image cannot boot, so it has no rights in the model.
const guestImage = "guest"

func newEntry(build string) (e entry) {
	image, firmware, isTDX := strings.Cut(build, "@")
	switch {
	case isTDX:
		e.setFirmware(firmware)
		e.TDX.RTMR1 = measure(image)
		e.TDX.RTMR2 = measureInitrd(image)
	case build == vendor:
		e.SGX.Signer = measure(vendor)[:64]
		e.SGX.Product = 1
		e.SGX.MinSVN = 1
	default:
		e.SGX.Enclave = measure(build)[:64]
	}
	return e
}

func (e *entry) setFirmware(name string) {
	e.TDX.MRTD = measure(name)
	e.TDX.RTMR0 = fmt.Sprintf("%x", imageOf(imageNames[0]+"@"+name).RTMR(0))
}

func (e entry) buildName() string {
	switch {
	case e.NitroTPM != nil:
		return guestImage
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

// withEdits returns a copy of d, changed by the options add, drop, firmware, strict, lax, svn, threshold, freshness,
// keys, and rename with name.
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
	if e.buildName() == s.option("rename") {
		e.Name = s.option("name")
	}
	if e.TDX.MRTD != "" && s.option("firmware") != "" {
		e.setFirmware(s.option("firmware"))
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
