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

// The request and its response pass through an NV index of the TPM. The size, the attributes and the command are those of
// AWS's tool, nitro-tpm-attest.
const (
	// messageIndex is fixed, so that a process can find an index that a crash left behind. AWS's tool uses the lowest free one.
	messageIndex = tpm2.TPMHandle(0x0100c1a7)
	messageSize  = 8192
	nsmCommand   = tpm2.TPMCC(0x20000001)

	pieceSize = 512 // bytes per read command
)

var errDefine = errors.New("defining the NV index")

var ownerAuth = tpm2.AuthHandle{Handle: tpm2.TPMRHOwner, Auth: tpm2.PasswordAuth(nil)}

// nvIndex is the NV index of one exchange. Its password keeps out programs that use /dev/tpmrm0 at the same time.
type nvIndex struct {
	tpm      transport.TPM
	size     uint16
	password []byte
	name     tpm2.TPM2BName // go-tpm requires the name, although password authorization does not use it
}

// exchangeInIndex writes the request into a temporary NV index, runs AWS's command on it, and returns the response.
func exchangeInIndex(tpm transport.TPM, request []byte) ([]byte, error) {
	x, err := defineIndex(tpm, messageSize)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errDefine, err)
	}
	defer func() { _ = x.remove() }() // if this fails, the next exchange removes the index
	if err := x.write(request); err != nil {
		return nil, fmt.Errorf("writing the request: %w", err)
	}
	if err := x.runCommand(nsmCommand); err != nil {
		return nil, fmt.Errorf("AWS's command: %w", err)
	}
	return x.readItem()
}

func defineIndex(tpm transport.TPM, size uint16) (*nvIndex, error) {
	x := &nvIndex{tpm: tpm, size: size, password: []byte(rand.Text())}
	public := tpm2.TPMSNVPublic{
		NVIndex:    messageIndex,
		NameAlg:    tpm2.TPMAlgSHA512,
		DataSize:   size,
		Attributes: tpm2.TPMANV{AuthRead: true, AuthWrite: true},
	}
	name, err := tpm2.NVName(&public)
	if err != nil {
		return nil, err
	}
	x.name = *name
	if err := x.removeLeftover(public); err != nil {
		return nil, err
	}

	define := tpm2.NVDefineSpace{AuthHandle: ownerAuth, Auth: tpm2.TPM2BAuth{Buffer: x.password}, PublicInfo: tpm2.New2B(public)}
	if _, err := define.Execute(tpm); err != nil {
		return nil, err
	}
	return x, nil
}

// removeLeftover removes the index that a process left behind when it ended during an exchange. No other exchange can be
// running, because this process holds the device. An index with a different size or attributes belongs to another program,
// so it is not removed.
func (x *nvIndex) removeLeftover(ours tpm2.TPMSNVPublic) error {
	found, err := x.readPublic()
	if errors.Is(err, tpm2.TPMRCHandle) {
		return nil
	}
	if err != nil {
		return err
	}
	found.Attributes.Written = false // the TPM sets this attribute on the first write, so it is ignored
	if string(tpm2.Marshal(found)) != string(tpm2.Marshal(&ours)) {
		return tpm2.TPMRCNVDefined
	}
	return x.remove()
}

func (x *nvIndex) readPublic() (*tpm2.TPMSNVPublic, error) {
	answer, err := tpm2.NVReadPublic{NVIndex: messageIndex}.Execute(x.tpm)
	if err != nil {
		return nil, err
	}
	return answer.NVPublic.Contents()
}

func (x *nvIndex) authHandle() tpm2.AuthHandle {
	return tpm2.AuthHandle{Handle: messageIndex, Name: x.name, Auth: tpm2.PasswordAuth(x.password)}
}

func (x *nvIndex) remove() error {
	_, err := tpm2.NVUndefineSpace{AuthHandle: ownerAuth, NVIndex: x.authHandle()}.Execute(x.tpm)
	return err
}

func (x *nvIndex) write(data []byte) error {
	_, err := tpm2.NVWrite{AuthHandle: x.authHandle(), NVIndex: x.authHandle(), Data: tpm2.TPM2BMaxNVBuffer{Buffer: data}}.Execute(x.tpm)
	return err
}

// readItem reads the index piece by piece, until the first CBOR item is complete.
func (x *nvIndex) readItem() ([]byte, error) {
	var read []byte
	for len(read) < int(x.size) {
		at := uint16(len(read))
		size := min(pieceSize, x.size-at)
		piece, err := tpm2.NVRead{AuthHandle: x.authHandle(), NVIndex: x.authHandle(), Size: size, Offset: at}.Execute(x.tpm)
		if err != nil {
			return nil, fmt.Errorf("reading the response: %w", err)
		}
		if n := len(piece.Data.Buffer); n != int(size) {
			return nil, fmt.Errorf("reading the response: the TPM returned %d bytes instead of %d", n, size)
		}
		read = append(read, piece.Data.Buffer...)
		if !errors.Is(cbor.Wellformed(read), io.ErrUnexpectedEOF) { // the item is complete, or malformed
			break
		}
	}
	return read, nil
}

// runCommand sends a command that has the index as both of its handles, and no parameters. A plain password authorises it,
// as in other clients of NitroTPM. AWS's tool hides the password in a session. That is unnecessary, because the TPM's bus
// belongs to AWS, and a crash would leave the session loaded.
func (x *nvIndex) runCommand(code tpm2.TPMCC) error {
	auth := tpm2.TPMSAuthCommand{Handle: tpm2.TPMRSPW, Authorization: tpm2.TPM2BData{Buffer: x.password}}
	const headerSize = 10 // tag, size, code
	be := binary.BigEndian
	authArea := tpm2.Marshal(auth)
	size := headerSize + 3*4 + len(authArea) // two handles and the size of authArea follow the header

	command := be.AppendUint16(nil, uint16(tpm2.TPMSTSessions))
	command = be.AppendUint32(command, uint32(size))
	command = be.AppendUint32(command, uint32(code))
	command = be.AppendUint32(command, uint32(messageIndex))
	command = be.AppendUint32(command, uint32(messageIndex))
	command = be.AppendUint32(command, uint32(len(authArea)))
	command = append(command, authArea...)

	answer, err := x.tpm.Send(command)
	switch {
	case err != nil:
		return err
	case len(answer) < headerSize:
		return errors.New("the TPM does not respond")
	case be.Uint32(answer[6:]) != 0: // the response code
		return tpm2.TPMRC(be.Uint32(answer[6:]))
	}
	return nil
}
