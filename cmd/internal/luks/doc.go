// Package luks opens LUKS2 volumes on disks that an adversary controls. It calls the program cryptsetup.
//
// A volume's header specifies how the volume is encrypted, and the host can replace that header. Given a header with the
// null cipher, cryptsetup would open the volume with any key, and the guest would write its secrets in plaintext.
// Therefore [Read] copies the header into memory, [Header.Check] accepts only the settings that [Format] produces, and
// cryptsetup is given the copy. Later changes on the disk have no effect. This package also makes its own changes to the
// copy, and writes them back in an order that leaves a usable header after a power loss.
//
// A [Binding] identifies the key that opens the volume. It is stored in a token of the header, so the host can write one
// too. The caller must check that the binding names a key that the host cannot obtain.
//
// The passphrase of a key slot is the raw 32-byte key. So plain cryptsetup can open the disk with a key from
// 'claviger run'. The token is JSON, and every later release of Claviger can read it:
//
//	{"type":"claviger","keyslots":["0"],"format":1,"cluster_id":"…","constraint":"POLICY:…","name":"disk/data","purpose":"raw/32",
//	 "version":{"generation":1,"counter":1,"generation_id":"…"}}
//
// Keys reach cryptsetup through pipes. They never appear in an argument, an environment variable or a file.
package luks
