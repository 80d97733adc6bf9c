package govern

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// NitroTPM names an EC2 instance by the SHA-384 measurement registers that record what it booted. All are required.
type NitroTPM struct {
	PCR2  string `json:"pcr2" yaml:"pcr2"`   // UEFI drivers
	PCR4  string `json:"pcr4" yaml:"pcr4"`   // boot loader and kernel
	PCR8  string `json:"pcr8" yaml:"pcr8"`   // GRUB's commands
	PCR9  string `json:"pcr9" yaml:"pcr9"`   // initial file system and command line
	PCR11 string `json:"pcr11" yaml:"pcr11"` // the parts of a unified kernel image
	PCR12 string `json:"pcr12" yaml:"pcr12"` // command lines from outside the image
}

// Nitro names a Nitro Enclave by its measurement registers.
type Nitro struct {
	PCR0 string `json:"pcr0" yaml:"pcr0"`                     // the whole image
	PCR1 string `json:"pcr1" yaml:"pcr1"`                     // kernel and boot
	PCR2 string `json:"pcr2" yaml:"pcr2"`                     // application
	PCR3 string `json:"pcr3,omitempty" yaml:"pcr3,omitempty"` // the parent instance's IAM role; empty: any
}

// awsRegister pairs a field with its token in an inline constraint.
type awsRegister struct {
	name, token string
	value       *string
}

// awsRegisters returns the measurement registers of the fields NitroTPM and Nitro, if these are set.
func (a *Alternative) awsRegisters() (list []awsRegister) {
	if x := a.NitroTPM; x != nil {
		list = []awsRegister{
			{"PCR2", "NITROTPM_PCR2", &x.PCR2},
			{"PCR4", "NITROTPM", &x.PCR4},
			{"PCR8", "NITROTPM_PCR8", &x.PCR8},
			{"PCR9", "NITROTPM_PCR9", &x.PCR9},
			{"PCR11", "NITROTPM_PCR11", &x.PCR11},
			{"PCR12", "NITROTPM_PCR12", &x.PCR12},
		}
	}
	if x := a.Nitro; x != nil {
		list = append(list,
			awsRegister{"PCR0", "NITRO", &x.PCR0},
			awsRegister{"PCR1", "NITRO_PCR1", &x.PCR1},
			awsRegister{"PCR2", "NITRO_PCR2", &x.PCR2},
			awsRegister{"PCR3", "NITRO_PCR3", &x.PCR3},
		)
	}
	return list
}

func (a *Alternative) onAWS() bool { return a.NitroTPM != nil || a.Nitro != nil }

// normalizeAWS replaces the fields NitroTPM and Nitro with copies in canonical form.
func (a *Alternative) normalizeAWS() {
	if a.NitroTPM != nil {
		a.NitroTPM = new(*a.NitroTPM)
	}
	if a.Nitro != nil {
		a.Nitro = new(*a.Nitro)
	}
	for _, r := range a.awsRegisters() {
		*r.value = normalizeHex(*r.value)
	}
}

func (a *Alternative) awsTokens() (tokens []string) {
	for _, r := range a.awsRegisters() {
		if *r.value != "" {
			tokens = append(tokens, r.token+":"+*r.value)
		}
	}
	return tokens
}

// checkAWS reports the faults that the parser of inline constraints would miss, or would report with token names
// instead of the document's field names.
func (a *Alternative) checkAWS() error {
	for _, r := range a.awsRegisters() {
		if *r.value == "" && r.name != "PCR3" { // only the IAM role, PCR3, is optional
			return fmt.Errorf("%s is missing, and without it the owner of the account could run other code", strings.ToLower(r.name))
		}
	}
	if a.onAWS() && a.TCB != nil {
		return errors.New("tcb: AWS publishes no TCB status and no collateral; remove it")
	}
	return nil
}

func (a *Alternative) describeAWS() string {
	parts := []string{"EC2 instances with NitroTPM and"}
	if a.Nitro != nil {
		parts = []string{"Nitro Enclaves with"}
	}
	for _, r := range a.awsRegisters() {
		if *r.value != "" {
			parts = append(parts, r.name+" "+*r.value)
		}
	}
	if a.Nitro != nil && a.Nitro.PCR3 == "" {
		parts = append(parts, "under any IAM role")
	}
	return strings.Join(parts, " ")
}

// NamesAWS reports whether the document names EC2 instances or Nitro Enclaves. Builds before feature level 16 cannot read such a
// document.
func (d *Document) NamesAWS() bool {
	return slices.ContainsFunc(d.Allow, func(a Alternative) bool { return a.onAWS() })
}
