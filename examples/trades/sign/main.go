// Sign prints a login for the app trades. It lets the sender key in a file act for a company for eight hours.
//
//	sign CERTIFICATES KEY SENDER [REGISTER]
//
// CERTIFICATES and KEY are PEM files. SENDER is the file of 'claviger app call --as', and is made if there is none.
// REGISTER is the name in the app's trust/name.txt.
package main

import (
	"crypto"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/examples/trades/login"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 4 && len(os.Args) != 5 {
		log.Fatal("usage: sign CERTIFICATES KEY SENDER [REGISTER]")
	}
	args := append(os.Args, "")
	if err := run(args[1], args[2], args[3], args[4]); err != nil {
		log.Fatal("sign: ", err)
	}
}

func run(certificateFile, keyFile, senderFile, register string) error {
	pair, err := tls.LoadX509KeyPair(certificateFile, keyFile)
	if err != nil {
		return fmt.Errorf("%s with %s: %w", certificateFile, keyFile, err)
	}
	var config client.Config
	if err := config.ReadSender(senderFile); err != nil {
		return err
	}
	request, err := login.SignFor(register, pair.Certificate, pair.PrivateKey.(crypto.Signer), config.Sender.Key(), time.Now().Add(8*time.Hour))
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(request)
}
