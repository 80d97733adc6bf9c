package awsnitro

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/fxamacker/cbor/v2"
	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"
)

// The request and its answer pass through an NV index. Size, attributes and command are those of AWS's tool, nitro-tpm-attest.
const (
	// messageIndex is fixed, so that a process finds the index that a crash has left. AWS's tool takes the lowest free one.
	messageIndex = tpm2.TPMHandle(0x0100c1a7)
	messageSize  = 8192
	nsmCommand   = tpm2.TPMCC(0x20000001)

	pieceSize = 512 // of one read
)

var errDefine = errors.New("defining the NV index")

var owner = tpm2.AuthHandle{Handle: tpm2.TPMRHOwner, Auth: tpm2.PasswordAuth(nil)}

// index is the NV index of one exchange. Its password keeps out programs that use /dev/tpmrm0 at the same time.
type index struct {
	tpm      transport.TPM
	size     uint16
	password []byte
	name     tpm2.TPM2BName // go-tpm demands one, but a password does not depend on it
}

func exchangeInIndex(tpm transport.TPM, request []byte) ([]byte, error) {
	x, err := defineIndex(tpm, messageSize)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errDefine, err)
	}
	defer func() { _ = x.remove() }() // the next exchange tries again
	if err := x.write(request); err != nil {
		return nil, fmt.Errorf("writing the request: %w", err)
	}
	if err := x.runCommand(nsmCommand); err != nil {
		return nil, fmt.Errorf("AWS's command: %w", err)
	}
	return x.readItem()
}

func defineIndex(tpm transport.TPM, size uint16) (*index, error) {
	x := &index{tpm: tpm, size: size, password: []byte(rand.Text())}
	public := tpm2.TPMSNVPublic{NVIndex: messageIndex, NameAlg: tpm2.TPMAlgSHA512, DataSize: size, Attributes: tpm2.TPMANV{AuthRead: true, AuthWrite: true}}
	name, err := tpm2.NVName(&public)
	if err != nil {
		return nil, err
	}
	x.name = *name
	if err := x.removeLeftover(public); err != nil {
		return nil, err
	}
	if _, err := (tpm2.NVDefineSpace{AuthHandle: owner, Auth: tpm2.TPM2BAuth{Buffer: x.password}, PublicInfo: tpm2.New2B(public)}).Execute(tpm); err != nil {
		return nil, err
	}
	return x, nil
}

// removeLeftover removes the index of a process that has ended in an exchange. No other exchange runs, because this process has the
// device. An index of another shape has another program's data, and stays.
func (x *index) removeLeftover(ours tpm2.TPMSNVPublic) error {
	found, err := x.readPublic()
	if errors.Is(err, tpm2.TPMRCHandle) {
		return nil
	}
	if err != nil {
		return err
	}
	found.Attributes.Written = false
	if string(tpm2.Marshal(found)) != string(tpm2.Marshal(&ours)) {
		return tpm2.TPMRCNVDefined
	}
	return x.remove()
}

func (x *index) readPublic() (*tpm2.TPMSNVPublic, error) {
	answer, err := tpm2.NVReadPublic{NVIndex: messageIndex}.Execute(x.tpm)
	if err != nil {
		return nil, err
	}
	return answer.NVPublic.Contents()
}

func (x *index) handle() tpm2.AuthHandle {
	return tpm2.AuthHandle{Handle: messageIndex, Name: x.name, Auth: tpm2.PasswordAuth(x.password)}
}

func (x *index) remove() error {
	_, err := tpm2.NVUndefineSpace{AuthHandle: owner, NVIndex: x.handle()}.Execute(x.tpm)
	return err
}

func (x *index) write(data []byte) error {
	_, err := tpm2.NVWrite{AuthHandle: x.handle(), NVIndex: x.handle(), Data: tpm2.TPM2BMaxNVBuffer{Buffer: data}}.Execute(x.tpm)
	return err
}

// readItem reads pieces until the first CBOR item is whole.
func (x *index) readItem() (read []byte, _ error) {
	for len(read) < int(x.size) {
		at := uint16(len(read))
		size := min(pieceSize, x.size-at)
		piece, err := tpm2.NVRead{AuthHandle: x.handle(), NVIndex: x.handle(), Size: size, Offset: at}.Execute(x.tpm)
		if err != nil {
			return nil, fmt.Errorf("reading the response: %w", err)
		}
		if n := len(piece.Data.Buffer); n != int(size) {
			return nil, fmt.Errorf("reading the response: the TPM returned %d bytes instead of %d", n, size)
		}
		read = append(read, piece.Data.Buffer...)
		if !errors.Is(cbor.Wellformed(read), io.ErrUnexpectedEOF) {
			break
		}
	}
	return read, nil
}

// runCommand sends a command that has the index as both handles, and no parameters. The password authorises it, as in other clients of
// NitroTPM. AWS's tool hides the password in a session, but the TPM's bus belongs to AWS, and a crash would leave that session loaded.
func (x *index) runCommand(code tpm2.TPMCC) error {
	auth := tpm2.TPMSAuthCommand{Handle: tpm2.TPMRSPW, Authorization: tpm2.TPM2BData{Buffer: x.password}}
	const headerSize = 10 // tag, size, code
	be, area := binary.BigEndian, tpm2.Marshal(auth)
	command := be.AppendUint16(nil, uint16(tpm2.TPMSTSessions))
	for _, word := range []uint32{uint32(headerSize + 3*4 + len(area)), uint32(code), uint32(messageIndex), uint32(messageIndex), uint32(len(area))} {
		command = be.AppendUint32(command, word)
	}
	answer, err := x.tpm.Send(append(command, area...))
	switch {
	case err != nil:
		return err
	case len(answer) < headerSize:
		return errors.New("the TPM does not respond")
	case be.Uint32(answer[6:]) != 0:
		return tpm2.TPMRC(be.Uint32(answer[6:]))
	}
	return nil
}
