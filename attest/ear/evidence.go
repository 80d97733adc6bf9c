package ear

import (
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/attest"
)

// Evidence is what the verifier states about genuine evidence. It is the part of attest.Claims on which relying parties
// base their decisions. Appraisal.Claims has all claims.
type Evidence struct {
	TEE        attest.TEE
	Debug      bool
	Simulated  bool     // the root of trust is simulated, so the evidence proves nothing about hardware
	Root       [32]byte // attest.Root.ID of the root of trust
	ReportData [64]byte
	Status     attest.Status // of the TCB
	Advisories []string
	Platform   [32]byte // attest.Platform.ID
	SGX        *SGXEvidence
	TDX        *TDXEvidence
	SNP        *SNPEvidence
	PCRs       map[int][32]byte // set for a VM on Azure; TDX or SNP then describes the paravisor
	Nitro      *NitroEvidence
}

// NitroEvidence identifies what runs on AWS. Evidence.TEE says whether an enclave or an instance has these registers.
type NitroEvidence struct {
	Timestamp time.Time // when AWS made the document
	NotAfter  time.Time // when the document's certificate chain expires
	PCRs      map[int][48]byte
}

// SNPEvidence identifies an SEV-SNP guest. Whether the measurement covers its kernel depends on how it was launched.
type SNPEvidence struct {
	Measurement [48]byte
	HostData    [32]byte
	IDKeyDigest [48]byte
	GuestSVN    uint32
	VMPL        uint32
}

// SGXEvidence identifies an enclave.
type SGXEvidence struct {
	MREnclave, MRSigner [32]byte
	ISVProdID, ISVSVN   uint16
}

// TDXEvidence identifies a TD. MRTD measures only the firmware. The RTMRs measure what runs in the TD.
type TDXEvidence struct {
	MRTD         [48]byte
	RTMR         [4][48]byte
	TDAttributes [8]byte
}

// parseEvidence decodes the JSON form of attest.Claims.
func parseEvidence(raw []byte) (*Evidence, error) {
	o, err := parseObject(raw)
	if err != nil {
		return nil, err
	}
	e := &Evidence{}
	if err := e.readCommon(o); err != nil {
		return nil, err
	}
	if err := e.readTEESections(o); err != nil {
		return nil, err
	}
	return e, nil
}

// readCommon reads the claims that every kind of evidence has.
func (e *Evidence) readCommon(o object) error {
	err := errors.Join(
		o.readRequired("tee", &e.TEE),
		o.readRequired("debug", &e.Debug),
		o.readHex("report_data", e.ReportData[:]),
	)
	if err != nil {
		return err
	}

	root, err := o.readObject("root")
	if err != nil {
		return err
	}
	if err := errors.Join(root.readRequired("simulated", &e.Simulated), root.readHex("id", e.Root[:])); err != nil {
		return err
	}

	tcb, err := o.readObject("tcb")
	if err != nil {
		return err
	}
	if err := errors.Join(tcb.readRequired("status", &e.Status), tcb.readRequired("advisories", &e.Advisories)); err != nil {
		return err
	}

	platform, err := o.readObject("platform")
	if err != nil {
		return err
	}
	return platform.readHex("id", e.Platform[:])
}

// readTEESections reads the sections that are specific to e.TEE. The claims must have exactly the sections of that TEE.
func (e *Evidence) readTEESections(o object) error {
	type sections struct{ sgx, tdx, snp, azure, nitro bool }
	present := sections{
		sgx:   o.has("sgx"),
		tdx:   o.has("tdx"),
		snp:   o.has("snp"),
		azure: o.has("azure"),
		nitro: o.has("nitro"),
	}
	switch {
	case e.TEE == attest.SGX && present == sections{sgx: true}:
		return e.readSGX(o)
	case e.TEE == attest.TDX && present == sections{tdx: true}:
		return e.readTDX(o)
	case e.TEE == attest.SNP && present == sections{snp: true}:
		return e.readSNP(o)
	case e.TEE == attest.AzureSNP && present == sections{snp: true, azure: true}:
		return errors.Join(e.readSNP(o), e.readAzure(o))
	case e.TEE == attest.AzureTDX && present == sections{tdx: true, azure: true}:
		return errors.Join(e.readTDX(o), e.readAzure(o))
	case e.TEE.OnAWS() && present == sections{nitro: true}:
		return e.readNitro(o)
	}
	return fmt.Errorf("%w: claims of TEE %.20q", ErrMalformed, e.TEE)
}

func (e *Evidence) readSGX(o object) error {
	c, err := o.readObject(LabelSGX)
	if err != nil {
		return err
	}
	e.SGX = &SGXEvidence{}
	return errors.Join(
		c.readHex("mrenclave", e.SGX.MREnclave[:]),
		c.readHex("mrsigner", e.SGX.MRSigner[:]),
		c.readRequired("isv_prod_id", &e.SGX.ISVProdID),
		c.readRequired("isv_svn", &e.SGX.ISVSVN),
	)
}

func (e *Evidence) readSNP(o object) error {
	c, err := o.readObject(LabelSNP)
	if err != nil {
		return err
	}
	e.SNP = &SNPEvidence{}
	return errors.Join(
		c.readHex("measurement", e.SNP.Measurement[:]),
		c.readHex("host_data", e.SNP.HostData[:]),
		c.readHex("id_key_digest", e.SNP.IDKeyDigest[:]),
		c.readRequired("guest_svn", &e.SNP.GuestSVN),
		c.readRequired("vmpl", &e.SNP.VMPL),
	)
}

func (e *Evidence) readAzure(o object) error {
	c, err := o.readObject("azure")
	if err != nil {
		return err
	}
	var pcrs map[int]string
	if err := c.readRequired("pcrs", &pcrs); err != nil {
		return err
	}
	e.PCRs = make(map[int][32]byte, len(pcrs))
	for n, text := range pcrs {
		var value [32]byte
		if err := decodeHex(value[:], text); err != nil {
			return err
		}
		e.PCRs[n] = value
	}
	return nil
}

func (e *Evidence) readNitro(o object) error {
	c, err := o.readObject(LabelNitro)
	if err != nil {
		return err
	}
	e.Nitro = &NitroEvidence{PCRs: map[int][48]byte{}}
	var pcrs map[int]string
	err = errors.Join(
		c.readRequired("timestamp", &e.Nitro.Timestamp),
		c.readRequired("not_after", &e.Nitro.NotAfter),
		c.readRequired("pcrs", &pcrs),
	)
	if err != nil {
		return err
	}
	for n, text := range pcrs {
		var value [48]byte
		if err := decodeHex(value[:], text); err != nil {
			return err
		}
		e.Nitro.PCRs[n] = value
	}
	return nil
}

func (e *Evidence) readTDX(o object) error {
	c, err := o.readObject(LabelTDX)
	if err != nil {
		return err
	}
	e.TDX = &TDXEvidence{}
	var rtmr []string
	err = errors.Join(
		c.readHex("mrtd", e.TDX.MRTD[:]),
		c.readHex("td_attributes", e.TDX.TDAttributes[:]),
		c.readRequired("rtmr", &rtmr),
	)
	if err != nil {
		return err
	}
	if len(rtmr) != len(e.TDX.RTMR) {
		return fmt.Errorf("%w: %d RTMRs", ErrMalformed, len(rtmr))
	}
	for i, text := range rtmr {
		if err := decodeHex(e.TDX.RTMR[i][:], text); err != nil {
			return err
		}
	}
	return nil
}

// readHex decodes a required member, which must be lower-case hexadecimal and must fill the destination exactly.
func (o object) readHex(name string, into []byte) error {
	var text string
	if err := o.readRequired(name, &text); err != nil {
		return err
	}
	if err := decodeHex(into, text); err != nil {
		return fmt.Errorf("%w: %s", err, name)
	}
	return nil
}

func decodeHex(into []byte, text string) error {
	if len(text) != 2*len(into) {
		return fmt.Errorf("%w: %d digits, want %d", ErrMalformed, len(text), 2*len(into))
	}
	if _, err := hex.Decode(into, []byte(text)); err != nil || hex.EncodeToString(into) != text {
		return fmt.Errorf("%w: not lower-case hexadecimal", ErrMalformed)
	}
	return nil
}
