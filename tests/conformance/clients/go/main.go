// Real work with go-redis and rueidis. tests/it/clients/java_and_go describes the input and the output.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
)

// The name under which the sentinels know the primary.
const primary = "m"

var ctx = context.Background()

// The servers under test, as the environment describes them.
type deployment struct {
	topology string
	// Those of the server, of the sentinels, or of the cluster's nodes.
	addresses []string
	password  string
	// Nil for servers without TLS and without a password.
	tls *tls.Config
}

func fromEnvironment() deployment {
	servers := deployment{topology: os.Getenv("TOPOLOGY"), password: os.Getenv("PASSWORD")}
	for _, port := range strings.Split(os.Getenv("PORTS"), ",") {
		servers.addresses = append(servers.addresses, "127.0.0.1:"+port)
	}
	if servers.password != "" {
		servers.tls = &tls.Config{RootCAs: x509.NewCertPool()}
		equal(true, servers.tls.RootCAs.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("CA_FILE")))))
	}
	return servers
}

// The versions of RESP to try. With 0, a client keeps all of its default options.
func (servers deployment) protocols() []int {
	if servers.tls == nil {
		return []int{0}
	}
	return []int{2, 3}
}

func main() {
	servers := fromEnvironment()
	if os.Args[1] == "unknown-outcomes" {
		unknownOutcomes(servers)
		return
	}
	var loads []*load
	for _, protocol := range servers.protocols() {
		loads = append(loads, goRedisWork(servers, protocol), rueidisWork(servers, protocol))
	}
	fmt.Println("waiting")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		for _, load := range loads {
			load.verify(input.Text())
		}
		fmt.Println("waiting")
	}
}
