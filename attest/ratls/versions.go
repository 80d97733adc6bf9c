package ratls

import (
	"fmt"
	"slices"
)

// The handshake uses the frame types of claviger/2 internally. This file converts to and from those of claviger/1,
// which carry neither timestamps nor reusable quotes (see Boot), and to and from the compressed hello of claviger/3.

// offeredALPN returns this side's ALPN protocols in order of preference. A client whose one application protocol is listed
// in Config.Fresh offers only claviger/1, which forces per-channel quotes.
func (h *handshake) offeredALPN() []string {
	if h.role == RoleClient && slices.Contains(h.cfg.Fresh, h.cfg.Protocols[0]) {
		return []string{alpn}
	}
	return []string{alpn3, alpn2, alpn}
}

// reportDataLabel returns the binding label for the negotiated protocol.
func (h *handshake) reportDataLabel() string {
	if h.version >= 2 {
		return bindingLabel2
	}
	return bindingLabel
}

func (f evidenceFrame2) toV1() evidenceFrame {
	return evidenceFrame{Quote: f.Quote, Collateral: f.Collateral, Attachment: f.Attachment}
}

func (f evidenceFrame) toV2() evidenceFrame2 {
	return evidenceFrame2{Quote: f.Quote, Collateral: f.Collateral, Attachment: f.Attachment}
}

// compressHello compresses only boot evidence. Any client can ask for a per-channel quote, and must not cause a compression with it.
func (h *handshake) compressHello(s serverHello2) serverHello3 {
	hello := serverHello3{ClusterID: s.ClusterID, Epoch: s.Epoch, Want: s.Want, Clock: s.Clock, Evidence: s.Evidence}
	if ev := s.Evidence; h.cfg.Boot != nil && len(ev.Key) > 0 {
		hello.Deflated = h.cfg.Boot.deflater.deflate(ev.toV1())
		hello.Evidence = evidenceFrame2{Key: ev.Key, Made: ev.Made, Signature: ev.Signature}
	}
	return hello
}

func (s serverHello3) toV2() (serverHello2, error) {
	hello := serverHello2{ClusterID: s.ClusterID, Epoch: s.Epoch, Want: s.Want, Clock: s.Clock, Evidence: s.Evidence}
	if len(s.Deflated) == 0 {
		return hello, nil
	}
	ev := &hello.Evidence
	if len(ev.Quote)+len(ev.Collateral)+len(ev.Attachment) > 0 {
		return serverHello2{}, fmt.Errorf("%w: both plain and compressed evidence", ErrFrame)
	}
	inflated, err := inflateEvidence(s.Deflated)
	if err != nil {
		return serverHello2{}, err
	}
	ev.Quote = inflated.Quote
	ev.Collateral = inflated.Collateral
	ev.Attachment = inflated.Attachment
	return hello, nil
}

func (h *handshake) sendClientHello(c clientHello2) error {
	if h.version >= 2 {
		return writeFrame(h.tls, kindClientHello, c)
	}
	return writeFrame(h.tls, kindClientHello, clientHello{Protocol: c.Protocol, WantEvidence: c.WantEvidence})
}

func (h *handshake) readClientHello() (c clientHello2, err error) {
	if h.version >= 2 {
		err = readFrame(h.tls, kindClientHello, &c)
		return c, err
	}
	var old clientHello
	err = readFrame(h.tls, kindClientHello, &old)
	return clientHello2{Protocol: old.Protocol, WantEvidence: old.WantEvidence}, err
}

func (h *handshake) sendServerHello(s serverHello2) error {
	if h.version >= 3 {
		return writeFrame(h.tls, kindServerHello, h.compressHello(s))
	}
	if h.version >= 2 {
		return writeFrame(h.tls, kindServerHello, s)
	}
	return writeFrame(h.tls, kindServerHello, serverHello{ClusterID: s.ClusterID, Epoch: s.Epoch, Want: s.Want, Evidence: s.Evidence.toV1()})
}

func (h *handshake) readServerHello() (s serverHello2, err error) {
	if h.version >= 3 {
		var compressed serverHello3
		if err := readFrame(h.tls, kindServerHello, &compressed); err != nil {
			return s, err
		}
		return compressed.toV2()
	}
	if h.version >= 2 {
		err = readFrame(h.tls, kindServerHello, &s)
		return s, err
	}
	var old serverHello
	err = readFrame(h.tls, kindServerHello, &old)
	return serverHello2{ClusterID: old.ClusterID, Epoch: old.Epoch, Want: old.Want, Evidence: old.Evidence.toV2()}, err
}

func (h *handshake) sendEvidence(f evidenceFrame2) error {
	if h.version >= 2 {
		return writeFrame(smallRecords{h.tls}, kindClientEvidence, f)
	}
	return writeFrame(smallRecords{h.tls}, kindClientEvidence, f.toV1())
}

func (h *handshake) readEvidence() (f evidenceFrame2, err error) {
	if h.version >= 2 {
		err = readFrame(h.tls, kindClientEvidence, &f)
		return f, err
	}
	var old evidenceFrame
	err = readFrame(h.tls, kindClientEvidence, &old)
	return old.toV2(), err
}
