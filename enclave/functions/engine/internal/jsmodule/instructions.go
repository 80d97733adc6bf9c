package jsmodule

import "slices"

// function is the index of a function in the pinned module, whose name section has the names in C.
type function uint16

const (
	fnNormalize            function = 166  // unicode_normalize
	fnPatternFlags         function = 203  // lre_get_flags
	fnCaptureCount         function = 207  // lre_get_capture_count
	fnThrowOutOfMemory     function = 236  // JS_ThrowOutOfMemory
	fnNewAtom              function = 248  // __JS_NewAtom
	fnThrowRangeError      function = 256  // JS_ThrowRangeError
	fnCreateIteratorResult function = 257  // js_create_iterator_result
	fnThrowTypeError       function = 259  // JS_ThrowTypeError
	fnFreeValue            function = 286  // JS_FreeValue
	fnNewCFunctionData     function = 332  // JS_NewCFunctionData2
	fnGetProperty          function = 336  // JS_GetPropertyInternal
	fnThrow                function = 451  // JS_Throw
	fnThrowSyntaxError     function = 469  // JS_ThrowSyntaxError
	fnToBoolFree           function = 484  // JS_ToBoolFree
	fnToObject             function = 548  // JS_ToObject
	fnIteratorClose        function = 593  // JS_IteratorClose
	fnCopyDataProperties   function = 615  // JS_CopyDataProperties
	fnParseError           function = 632  // js_parse_error
	fnPromiseResolve       function = 750  // js_promise_resolve
	fnPushScope            function = 770  // push_scope
	fnEmitOp               function = 775  // emit_op
	fnEmitU16              function = 776  // emit_u16
	fnEmitAtom             function = 777  // emit_atom
	fnFreeRegistryEntry    function = 861  // js_finrec_free
	fnPromiseThen          function = 912  // perform_promise_then
	fnIndexOfChar          function = 950  // string_indexof_char
	fnIsStandardRegExp     function = 951  // js_is_standard_regexp
	fnDeleteMapRecord      function = 989  // map_delete_record
	fnResumeGenerator      function = 1026 // js_async_generator_resume_next
	fnResolveGenerator     function = 1027 // js_async_generator_resolve
	fnSettleRequest        function = 1029 // js_async_generator_resolve_or_reject
	fnResolveLabels        function = 1056 // resolve_labels
	fnParseStatement       function = 1070 // js_parse_statement_or_decl
	fnParseAssignExpr      function = 1074 // js_parse_assign_expr2
	fnEmitGoto             function = 1080 // emit_goto
	fnEmitLabel            function = 1081 // emit_label
	fnEmitU32              function = 1093 // emit_u32
	fnCloseScopes          function = 1097 // close_scopes
	fnEmitU8               function = 1112 // emit_u8
	fnEmitSourceLocAt      function = 1113 // emit_source_loc_at
)

// call returns a call of f. Its index has five bytes, as the linker writes it, so that it also matches existing code.
func call(f function) []byte {
	return []byte{0x10, byte(f) | 0x80, byte(f>>7) | 0x80, 0x80, 0x80, 0x00}
}

// constant returns i32.const n, for n below 8192.
func constant(n uint16) []byte {
	if n < 0x40 {
		return []byte{0x41, byte(n)}
	}
	return []byte{0x41, byte(n) | 0x80, byte(n >> 7)}
}

// A JSValue is an i64 whose upper half is its tag.
var (
	exceptionValue = []byte{0x42, 0x80, 0x80, 0x80, 0x80, 0xe0, 0x00}
	tagMask        = []byte{0x42, 0x80, 0x80, 0x80, 0x80, 0x70} // also the lowest value that is an object
)

// isObject tests the JSValue in a local.
func isObject(local byte) []byte { return slices.Concat([]byte{0x20, local}, tagMask, []byte{0x5a}) }

// freeValue releases the JSValue in a local. It needs ctx in local 0.
func freeValue(local byte) []byte {
	return slices.Concat([]byte{0x20, 0x00, 0x20, local}, call(fnFreeValue))
}
