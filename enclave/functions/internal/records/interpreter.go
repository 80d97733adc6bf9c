package records

import "github.com/claviger/claviger/enclave/persist"

// prefixInterpreter starts with KeyCode, so that every software release deletes the interpreter together with the
// project.
const prefixInterpreter = KeyCode + "/python/"

// Interpreter returns the archive of the Python interpreter with which the project was last deployed, or nil.
func Interpreter(tx *persist.Tx) ([]byte, error) {
	return getPieces(tx, numberedKeys(prefixInterpreter))
}

// PutInterpreter replaces the stored archive. For code that needs no interpreter, archive is nil, and the previous
// archive is kept. That is because 'claviger fn move' temporarily deploys JavaScript, and the project must be able to
// go back to its Python code afterwards.
func PutInterpreter(tx *persist.Tx, archive []byte) error {
	if archive == nil {
		return nil
	}
	if err := DeleteAll(tx, prefixInterpreter); err != nil {
		return err
	}
	return putPieces(tx, numberedKeys(prefixInterpreter), archive)
}
