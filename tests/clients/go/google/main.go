// What Google Cloud Storage asks of requests, kept before an S3 server that checks nothing: both have the same XML interface, down to
// uploads in parts. Signatures of URLs and their time, tokens, and the condition by which nothing is replaced are looked at here.
//
//	google key FILE               a service account's file with a key of its own
//	google serve PORT URL FILE    serves on loopback before that server
//
// Source of the rules: "V4 signing process" and "Request preconditions" of Google's manual.
package main

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"
)

const algorithm = "GOOG4-RSA-SHA256"

type account struct {
	Type       string `json:"type"`
	Email      string `json:"client_email"`
	KeyID      string `json:"private_key_id"`
	PrivateKey string `json:"private_key"`
}

func main() {
	var err error
	switch {
	case len(os.Args) == 3 && os.Args[1] == "key":
		err = makeKey(os.Args[2])
	case len(os.Args) == 5 && os.Args[1] == "serve":
		err = serve(os.Args[2], os.Args[3], os.Args[4])
	default:
		err = errors.New("google key FILE | serve PORT URL FILE")
	}
	if err != nil {
		log.Fatal(err)
	}
}

func makeKey(file string) error {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	whole, err := json.Marshal(account{"service_account", "tests@geminga.local", "1", string(text)})
	if err != nil {
		return err
	}
	return os.WriteFile(file, whole, 0o600)
}

func serve(port, upstream, file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var of account
	if err := json.Unmarshal(text, &of); err != nil {
		return err
	}
	block, _ := pem.Decode([]byte(of.PrivateKey))
	parsed, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return err
	}
	key := &parsed.(*rsa.PrivateKey).PublicKey
	to, err := url.Parse(upstream)
	if err != nil {
		return err
	}
	proxy := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(to)
		r.Out.URL.RawPath = "" // Google's clients escape slashes
		r.Out.URL.RawQuery = withoutSignature(r.In.URL.RawQuery)
		r.Out.Header.Del("Authorization")
	}}
	return http.ListenAndServe("127.0.0.1:"+port, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status, code := judge(r, of.Email, key)
		if code != "" {
			w.WriteHeader(status)
			fmt.Fprintf(w, "<?xml version='1.0' encoding='UTF-8'?><Error><Code>%s</Code></Error>", code)
			return
		}
		if r.Header.Get("x-goog-if-generation-match") == "0" {
			r.Header.Set("If-None-Match", "*")
		}
		proxy.ServeHTTP(w, r)
	}))
}

func withoutSignature(query string) string {
	var kept []string
	for _, pair := range strings.Split(query, "&") {
		if !strings.HasPrefix(pair, "X-Goog-") {
			kept = append(kept, pair)
		}
	}
	return strings.Join(kept, "&")
}

// judge answers with status and code why a request is refused; no code when it is not.
func judge(r *http.Request, email string, key *rsa.PublicKey) (int, string) {
	if r.URL.Query().Get("X-Goog-Signature") != "" {
		return signed(r, email, key)
	}
	parts := strings.Split(strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "), ".")
	if len(parts) != 3 {
		return http.StatusUnauthorized, "AuthenticationRequired"
	}
	signature, _ := base64.RawURLEncoding.DecodeString(parts[2])
	text, _ := base64.RawURLEncoding.DecodeString(parts[1])
	var claims struct {
		Issuer  string `json:"iss"`
		Expires int64  `json:"exp"`
	}
	broken := json.Unmarshal(text, &claims) != nil || claims.Issuer != email || claims.Expires < time.Now().Unix()
	if broken || !verifies(key, parts[0]+"."+parts[1], signature) {
		return http.StatusUnauthorized, "AuthenticationRequired"
	}
	return 0, ""
}

func signed(r *http.Request, email string, key *rsa.PublicKey) (int, string) {
	query := r.URL.Query()
	signature, _ := hex.DecodeString(query.Get("X-Goog-Signature"))
	query.Del("X-Goog-Signature")
	scope, ours := strings.CutPrefix(query.Get("X-Goog-Credential"), email+"/")
	date := query.Get("X-Goog-Date")
	from, err := time.Parse("20060102T150405Z", date)
	seconds, wrong := strconv.Atoi(query.Get("X-Goog-Expires"))
	if err != nil || wrong != nil || seconds > 7*24*3600 || !ours || query.Get("X-Goog-SignedHeaders") != "host" {
		return http.StatusBadRequest, "InvalidArgument"
	}
	request := strings.Join([]string{
		r.Method, r.URL.EscapedPath(), strings.ReplaceAll(query.Encode(), "+", "%20"), "host:" + r.Host, "", "host", "UNSIGNED-PAYLOAD",
	}, "\n")
	hash := sha256.Sum256([]byte(request))
	if !verifies(key, strings.Join([]string{algorithm, date, scope, hex.EncodeToString(hash[:])}, "\n"), signature) {
		return http.StatusForbidden, "SignatureDoesNotMatch"
	}
	if time.Now().After(from.Add(time.Duration(seconds) * time.Second)) {
		return http.StatusBadRequest, "ExpiredToken"
	}
	return 0, ""
}

func verifies(key *rsa.PublicKey, text string, signature []byte) bool {
	hash := sha256.Sum256([]byte(text))
	return rsa.VerifyPKCS1v15(key, crypto.SHA256, hash[:], signature) == nil
}
