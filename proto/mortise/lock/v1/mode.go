package lockv1

// Name returns the mode as the HTTP API and messages spell it, or "" if it is unspecified or unknown.
func (m Mode) Name() string { return modeNames[m] }

var modeNames = map[Mode]string{
	Mode_MODE_EXCLUSIVE: "exclusive", Mode_MODE_SHARED: "shared", Mode_MODE_COUNTED: "counted",
}
