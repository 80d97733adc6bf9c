package functions

import ()
