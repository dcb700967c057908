package textfile

import (
	"errors"
	"fmt"
	"strings"
)

// ErrNoToken means that a token is empty, or has only white space.
var ErrNoToken = errors.New("the token is empty")

// Token returns the bearer token in text, without the white space or the byte order mark around it. Errors never
// contain the token.
func Token(text string) (string, error) {
	token := Trim(text)
	blank := strings.IndexAny(token, " \t")
	switch {
	case token == "":
		return "", ErrNoToken
	case !isText([]byte(token)):
		return "", fmt.Errorf("the token %w", errEncoding)
	case strings.Trim(token, "\"'`") != token:
		return "", errors.New("the token is in quotes; remove them")
	case blank > 0 && strings.EqualFold(token[:blank], "bearer"):
		return "", errors.New(`the token starts with "Bearer"; remove that word`)
	case strings.ContainsAny(token, "\r\n"):
		return "", errors.New("the token has more than one line")
	case strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }):
		return "", errors.New("the token must be printable ASCII without spaces")
	}
	return token, nil
}

// ReadToken returns the [Token] in the file at path.
func ReadToken(path string) (string, error) {
	text, err := ReadFile(path, MaxToken)
	if err != nil {
		return "", err
	}
	token, err := Token(string(text))
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	return token, nil
}
