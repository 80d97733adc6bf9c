package records

import "github.com/claviger/claviger/enclave/persist"

// prefixInterpreter begins with KeyCode. So every release deletes the interpreter together with the project.
const prefixInterpreter = KeyCode + "/python/"

// Interpreter returns the archive of the Python interpreter that the project has last been deployed with, or nil.
func Interpreter(tx *persist.Tx) ([]byte, error) { return getPieces(tx, numbered(prefixInterpreter)) }

// PutInterpreter replaces the archive. Code without an interpreter has nil, and the last archive stays: 'claviger fn move' deploys
// JavaScript for a while, and the project must be able to return.
func PutInterpreter(tx *persist.Tx, archive []byte) error {
	if archive == nil {
		return nil
	}
	if err := DeleteAll(tx, prefixInterpreter); err != nil {
		return err
	}
	return putPieces(tx, numbered(prefixInterpreter), archive)
}
