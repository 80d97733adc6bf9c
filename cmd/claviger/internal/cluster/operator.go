package cluster

import (
	"bytes"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"filippo.io/age"
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds"
)

// operatorKeys is the output of 'cluster operator-key', which 'cluster init' reads. It contains no secrets.
type operatorKeys struct {
	File      string `json:"file"`
	PublicKey string `json:"public_key"`
	ShareFile string `json:"share_key_file,omitempty"`
	Recipient string `json:"recipient,omitempty"`
}

func clusterOperatorKeyCommand(s *cli.Streams) *cobra.Command {
	var o operatorKeys
	var show bool
	cmd := &cobra.Command{
		Use: "operator-key", Short: "Generate an operator key",
		Long: `Generates an Ed25519 key and writes its seed to a new file that only you can read. --share-key also generates the age
key that decrypts your recovery share. That key is post-quantum (ML-KEM-768 with X25519) and needs age 1.3 or later. The
output contains only the public keys: save it for 'claviger cluster init'.

Anyone with the key file can sign as you. Generate it away from the cluster's hosts, keep it offline, and back it up.

The command also generates join keys for 'claviger cluster moves'. Never use an operator's key as a join key.`,
		Example: "  claviger cluster operator-key --out alice.key --share-key alice-share.key >alice.txt",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if o.File == "" {
				return cli.Usagef("--out is missing; specify the file to write the key to")
			}
			var err error
			if show {
				err = o.readExistingKeys(s)
			} else {
				err = o.generateKeys()
			}
			if err != nil {
				return err
			}
			return s.Print(o, o.write)
		},
	}
	cmd.Flags().StringVar(&o.File, "out", "", "new `file` for the secret key")
	cmd.Flags().StringVar(&o.ShareFile, "share-key", "", "new `file` for an age key, as 'age-keygen -pq' writes one")
	cmd.Flags().BoolVar(&show, "show", false, "print the public keys of existing key files, and write nothing")
	return cmd
}

// readExistingKeys derives the public keys from existing secret key files. Its errors never quote a file's content.
func (o *operatorKeys) readExistingKeys(s *cli.Streams) error {
	key, err := files.ReadOperator(s, o.File)
	if err != nil {
		return err
	}
	o.PublicKey = hex.EncodeToString(key.Public().(ed25519.PublicKey))
	if o.ShareFile == "" {
		return nil
	}
	raw, err := s.ReadText(o.ShareFile, files.MaxOutputFile)
	if err != nil {
		return err
	}
	if list, err := age.ParseIdentities(bytes.NewReader(raw)); err == nil && len(list) == 1 {
		switch identity := list[0].(type) {
		case *age.X25519Identity:
			o.Recipient = identity.Recipient().String()
		case *age.HybridIdentity:
			o.Recipient = identity.Recipient().String()
		}
	}
	if o.Recipient == "" {
		return cli.Usagef("%s does not hold one age key; specify a file that --share-key or age-keygen has written", o.ShareFile)
	}
	return nil
}

// generateKeys writes a new operator key, and a new share key if ShareFile is set. If it cannot write the share key, it
// removes the operator key again.
func (o *operatorKeys) generateKeys() (err error) {
	o.PublicKey, err = files.WriteOperator(o.File)
	if err != nil {
		return explainKeyExists(o.File, err)
	}
	if o.ShareFile == "" {
		return nil
	}
	if err := o.generateShareKey(); err != nil {
		return errors.Join(explainKeyExists(o.ShareFile, err), os.Remove(o.File))
	}
	return nil
}

func (o *operatorKeys) generateShareKey() error {
	identity, err := age.GenerateHybridIdentity()
	if err != nil {
		return err
	}
	o.Recipient = identity.Recipient().String()
	return files.WriteNew(o.ShareFile, fmt.Appendf(nil, "# public key: %s\n%s%s\n%s\n", o.Recipient, files.OwnerComment, o.PublicKey, identity))
}

// explainKeyExists replaces the error for an existing key file with advice. It returns other errors unchanged.
func explainKeyExists(name string, err error) error {
	if errors.Is(err, fs.ErrExist) {
		return cli.Usagef("%s exists and is not overwritten: it may be a key that is in use; --show prints its public key", name)
	}
	return err
}

func (o *operatorKeys) write(w io.Writer) {
	table := cli.Rows{W: w}
	table.Add("secret key", "%s: keep it offline and back it up", o.File)
	table.Add("public key", "%s", o.PublicKey)
	if o.ShareFile != "" {
		table.Add("share key", "%s: keep it offline and back it up", o.ShareFile)
		table.Add("recipient", "%s", o.Recipient)
	}
}

// wrappedRecipient matches the row "recipient age1…" in the output of 'cluster operator-key'. The match includes any words
// after it that could be its continuation, because they have only characters of the Bech32 alphabet.
var wrappedRecipient = lazyregexp.New(`(?m)recipient\s+age1[0-9a-z]+(\s+[02-9ac-hj-np-z]+)*[ \t\r]*$`)

// maxWrappedRow is how many bytes of a match unwrapRecipient examines.
const maxWrappedRow = 8 << 10

// unwrapRecipient joins the lines of a recipient that a mail program has wrapped, which is likely for the 1,959 characters
// of a post-quantum recipient. The recipient's checksum shows where it ends.
func unwrapRecipient(text string) string {
	return wrappedRecipient.ReplaceAllStringFunc(text, func(row string) string {
		recipient := ""
		// The first field is the word "recipient". Append the others until they form a valid recipient.
		for _, part := range strings.Fields(row[:min(len(row), maxWrappedRow)])[1:] {
			recipient += part
			if kds.CheckRecipient(recipient) == nil {
				return "recipient " + recipient
			}
		}
		return row
	})
}
