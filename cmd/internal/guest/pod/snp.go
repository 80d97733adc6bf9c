package pod

import (
	"context"
	"errors"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
)

// snpReport is an SEV-SNP report as the Rust crate sev serializes it. The agent does not return the signed bytes, so encode
// reconstructs them.
type snpReport struct {
	Version            uint32           `json:"version"`
	GuestSVN           uint32           `json:"guest_svn"`
	Policy             snp.Policy       `json:"policy"`
	FamilyID           [16]byte         `json:"family_id"`
	ImageID            [16]byte         `json:"image_id"`
	VMPL               uint32           `json:"vmpl"`
	CurrentTCB         snpTCB           `json:"current_tcb"`
	PlatformInfo       snp.PlatformInfo `json:"plat_info"`
	KeyInfo            uint32           `json:"key_info"`
	ReportData         [64]byte         `json:"report_data"`
	Measurement        [48]byte         `json:"measurement"`
	HostData           [32]byte         `json:"host_data"`
	IDKeyDigest        [48]byte         `json:"id_key_digest"`
	AuthorKeyDigest    [48]byte         `json:"author_key_digest"`
	ReportID           [32]byte         `json:"report_id"`
	MigrationAgentID   [32]byte         `json:"report_id_ma"`
	ReportedTCB        snpTCB           `json:"reported_tcb"`
	Family             uint8            `json:"cpuid_fam_id"`
	Model              uint8            `json:"cpuid_mod_id"`
	Stepping           uint8            `json:"cpuid_step"`
	ChipID             [64]byte         `json:"chip_id"`
	CommittedTCB       snpTCB           `json:"committed_tcb"`
	Current            snp.Firmware     `json:"current"`
	Committed          snp.Firmware     `json:"committed"`
	LaunchTCB          snpTCB           `json:"launch_tcb"`
	LaunchMitigations  uint64           `json:"launch_mit_vector"`
	CurrentMitigations uint64           `json:"current_mit_vector"`

	Signature struct{ R, S [72]byte } `json:"signature"` // little endian
}

type snpTCB struct {
	FMC                             *uint8 // null before Turin, which has a different layout
	BootLoader, TEE, SNP, Microcode uint8
}

type snpCertificate struct {
	Type any    `json:"cert_type"` // a string, or an object for a type that the crate does not know
	Data []byte `json:"data"`
}

func (t snpTCB) encode() snp.TCB {
	c := snp.Components{BootLoader: t.BootLoader, TEE: t.TEE, SNP: t.SNP, Microcode: t.Microcode}
	if t.FMC == nil {
		return c.TCB(snp.Genoa)
	}
	c.FMC = *t.FMC
	return c.TCB(snp.Turin)
}

// encode returns the binary report. Fields that an older report version does not have are zero, which matches the reserved bytes in
// their place.
func (j *snpReport) encode() []byte {
	r := snp.Report{
		Version:           j.Version,
		GuestSVN:          j.GuestSVN,
		Policy:            j.Policy,
		FamilyID:          j.FamilyID,
		ImageID:           j.ImageID,
		VMPL:              j.VMPL,
		PlatformInfo:      j.PlatformInfo,
		AuthorKeyEnabled:  j.KeyInfo&1 != 0,                   // bit 0
		MaskChipKey:       j.KeyInfo&2 != 0,                   // bit 1
		SigningKey:        snp.SigningKey(j.KeyInfo >> 2 & 7), // bits 2 to 4
		ReportData:        j.ReportData,
		Measurement:       j.Measurement,
		HostData:          j.HostData,
		IDKeyDigest:       j.IDKeyDigest,
		AuthorKeyDigest:   j.AuthorKeyDigest,
		ReportID:          j.ReportID,
		MigrationAgentID:  j.MigrationAgentID,
		ChipID:            j.ChipID,
		CurrentFirmware:   j.Current,
		CommittedFirmware: j.Committed,
		CurrentTCB:        j.CurrentTCB.encode(),
		ReportedTCB:       j.ReportedTCB.encode(),
		CommittedTCB:      j.CommittedTCB.encode(),
		LaunchTCB:         j.LaunchTCB.encode(),
		CPU:               &snp.CPU{Family: j.Family, Model: j.Model, Stepping: j.Stepping},
		Mitigations:       &snp.Mitigations{Launch: j.LaunchMitigations, Current: j.CurrentMitigations},
	}
	// snp.Report holds the signature in big-endian order.
	for i := range r.R {
		r.R[len(r.R)-1-i] = j.Signature.R[i]
		r.S[len(r.S)-1-i] = j.Signature.S[i]
	}
	return r.Append(nil)
}

// convertSNP builds SEV-SNP evidence from the agent's report and certificates. It fetches any certificate that is missing.
func (t *TEE) convertSNP(ctx context.Context, fields *snpReport, chain []snpCertificate) ([]byte, error) {
	raw := fields.encode()
	report, err := snp.ParseReport(raw)
	if err != nil {
		return nil, t.malformedError(err)
	}
	var leaf, issuer []byte
	for _, c := range chain {
		switch c.Type {
		case report.SigningKey.String():
			leaf = c.Data
		case "ASK": // also the type of an ASVK
			issuer = c.Data
		}
	}
	leaf, issuer, err = t.Certificates.CompleteChain(ctx, report, leaf, issuer)
	if err != nil {
		return nil, err
	}
	// Checking the signature detects any field that was missing, renamed or truncated in the agent's JSON.
	if !report.SignedBy(leaf) {
		return nil, errors.New("the signature of the attestation agent's report does not match the chip's certificate. Either the node supplies an outdated " +
			"certificate (set 'collateral:' in the file of --config), or the report has an unknown format (update claviger-guest)")
	}
	return attest.SNPEvidence(raw, leaf, issuer)
}
