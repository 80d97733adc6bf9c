// Package podtest imitates the evidence API of a Confidential Containers guest. Its behavior follows api-server-rest and the TDX and SEV-SNP
// attesters of guest-components, and it shares no conversion code with package pod.
package podtest

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"net/http"
	"net/http/httptest"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/framing"
)

// Agent answers requests in memory, as an http.RoundTripper.
type Agent struct {
	Guest          enclave.TEE // a simulated TDX or SEV-SNP guest
	Disabled       bool        // the kernel option enables only the resource API
	Old            bool        // before 0.21, the agent ignores the parameter "encoding"
	NoCertificates bool        // the host supplies no certificates
}

// RoundTrip implements http.RoundTripper.
func (a Agent) RoundTrip(r *http.Request) (*http.Response, error) {
	status, body := a.respond(r)
	w := httptest.NewRecorder()
	w.WriteHeader(status)
	_, err := w.WriteString(body)
	return w.Result(), err
}

func (a Agent) respond(r *http.Request) (status int, body string) {
	query := r.URL.Query()
	data := []byte(query.Get("runtime_data"))
	var err error
	if query.Get("encoding") == "base64" && !a.Old {
		data, err = base64.RawURLEncoding.DecodeString(string(data))
	}
	switch {
	case a.Disabled || r.Method != http.MethodGet || r.URL.Host+r.URL.Path != "127.0.0.1:8006/aa/evidence":
		return http.StatusNotFound, "not enabled"
	case err != nil || !query.Has("runtime_data"):
		return http.StatusBadRequest, "bad request"
	case len(data) > enclave.ReportDataSize:
		return http.StatusInternalServerError, "too much report data"
	}
	var reportData [enclave.ReportDataSize]byte
	copy(reportData[:], data)
	evidence, err := a.Guest.Quote(r.Context(), reportData)
	if err != nil {
		return http.StatusInternalServerError, err.Error()
	}
	encoded, _ := json.Marshal(a.describe(evidence)) // only maps, numbers and strings
	return http.StatusOK, string(encoded)
}

type object = map[string]any

func (a Agent) describe(evidence []byte) object {
	rest, isSNP := bytes.CutPrefix(evidence, []byte("claviger/evidence/v1\x00\x01"))
	if !isSNP { // quote generation services return their whole buffer
		return object{"cc_eventlog": nil, "quote": append(evidence, make([]byte, 70)...)}
	}
	var parts [3][]byte
	for i := range parts {
		parts[i], rest, _ = framing.First(rest, len(rest))
	}
	var chain []object
	if !a.NoCertificates {
		chain = []object{
			{"cert_type": object{"OTHER": "11111111-2222-3333-4444-555555555555"}, "data": []int{1}},
			{"cert_type": "VCEK", "data": numbers(parts[1])}, {"cert_type": "ASK", "data": numbers(parts[2])},
		}
	}
	return object{"attestation_report": ReportFields(parts[0]), "cert_chain": chain}
}

// ReportFields splits a binary SEV-SNP report into the JSON fields of the agent.
func ReportFields(raw []byte) map[string]any {
	const turinFamily = 0x1a
	fields := object{"signature": object{"r": numbers(raw[0x2a0:][:72]), "s": numbers(raw[0x2e8:][:72])}}
	for name, at := range map[string]int{"version": 0, "guest_svn": 4, "vmpl": 0x30, "sig_algo": 0x34, "key_info": 0x48} {
		fields[name] = binary.LittleEndian.Uint32(raw[at:])
	}
	for name, at := range map[string]int{"policy": 8, "plat_info": 0x40, "launch_mit_vector": 0x1f8, "current_mit_vector": 0x200} {
		if at < 0x1f8 || raw[0] >= 5 {
			fields[name] = binary.LittleEndian.Uint64(raw[at:])
		}
	}
	for i, name := range []string{"cpuid_fam_id", "cpuid_mod_id", "cpuid_step"} {
		if fields[name] = nil; raw[0] >= 3 {
			fields[name] = raw[0x188+i]
		}
	}
	for name, span := range map[string][2]int{
		"family_id": {0x10, 16}, "image_id": {0x20, 16}, "report_data": {0x50, 64}, "measurement": {0x90, 48}, "host_data": {0xc0, 32},
		"id_key_digest": {0xe0, 48}, "author_key_digest": {0x110, 48}, "report_id": {0x140, 32}, "report_id_ma": {0x160, 32}, "chip_id": {0x1a0, 64},
	} {
		fields[name] = numbers(raw[span[0]:][:span[1]])
	}
	for name, at := range map[string]int{"current_tcb": 0x38, "reported_tcb": 0x180, "committed_tcb": 0x1e0, "launch_tcb": 0x1f0} {
		t := raw[at:]
		fields[name] = object{"fmc": nil, "bootloader": t[0], "tee": t[1], "snp": t[6], "microcode": t[7]}
		if raw[0x188] == turinFamily {
			fields[name] = object{"fmc": t[0], "bootloader": t[1], "tee": t[2], "snp": t[3], "microcode": t[7]}
		}
	}
	for name, at := range map[string]int{"current": 0x1e8, "committed": 0x1ec} {
		fields[name] = object{"build": raw[at], "minor": raw[at+1], "major": raw[at+2]}
	}
	return fields
}

// numbers makes JSON encode bytes as an array, as Rust's serde does.
func numbers(raw []byte) (list []int) {
	for _, b := range raw {
		list = append(list, int(b))
	}
	return list
}
