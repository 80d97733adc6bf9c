package records

import "github.com/claviger/claviger/enclave/persist"

// prefixInterpreter begins with KeyCode. So every release deletes the interpreter together with the code.
const prefixInterpreter = KeyCode + "/python/"

// Interpreter returns the archive of the Python interpreter that the deployed code names, or nil.
func Interpreter(tx *persist.Tx) ([]byte, error) { return getPieces(tx, numbered(prefixInterpreter)) }

// PutInterpreter stores an archive after PutCode. Code without an interpreter has nil.
func PutInterpreter(tx *persist.Tx, archive []byte) error {
	if archive == nil {
		return nil
	}
	return putPieces(tx, numbered(prefixInterpreter), archive)
}
