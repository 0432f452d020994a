package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Any error but these means that the operation takes effect at most once, at any later time.
var (
	errRefused = errors.New("no effect")
	errAborted = errors.New("EXEC was aborted")
	// No fault explains it, so it also fails the run.
	errUnexpected = errors.New("unexpected reply")
)

// The reply to RENAME, which is a result like any other.
const noSuchKey = "ERR no such key"

// A client makes one request at a time to one node. It speaks RESP itself, because libraries send commands again.
type client struct {
	id, node int
	random   *rand.Rand
	load     *load
	values   int
	redis    map[*bucket]*connection
	http     http.Client
	// Added to the timeout of a Redis command.
	extraTime time.Duration
}

type connection struct {
	net.Conn
	replies *bufio.Reader
}

// value returns one that no other operation writes.
func (c *client) value() string {
	c.values++
	return fmt.Sprintf("%d.%d;", c.id, c.values)
}

func (c *client) disconnect() {
	for b, open := range c.redis {
		open.Close()
		delete(c.redis, b)
	}
	c.http.CloseIdleConnections()
}

// send pipelines the commands and returns the last reply. After an error the connection is closed, so that no late
// reply, WATCH or MULTI is left on it.
func (c *client) send(b *bucket, commands ...[]string) (reply string, err error) {
	if c.redis[b] == nil {
		socket, err := net.DialTimeout("tcp", redisAddress(c.node), clientTimeout)
		if err != nil {
			return "", fmt.Errorf("%w: %v", errRefused, err)
		}
		c.redis[b] = &connection{socket, bufio.NewReader(socket)}
		if _, err := c.send(b, []string{"SELECT", strings.TrimPrefix(b.name, "redis-")}); err != nil {
			return "", fmt.Errorf("%w: SELECT: %w", errRefused, err)
		}
	}
	open := c.redis[b]
	var request []byte
	for _, words := range commands {
		request = fmt.Appendf(request, "*%d\r\n", len(words))
		for _, word := range words {
			request = fmt.Appendf(request, "$%d\r\n%s\r\n", len(word), word)
		}
	}
	open.SetDeadline(time.Now().Add(clientTimeout + c.extraTime))
	_, err = open.Write(request)
	for i := 0; i < len(commands) && err == nil; i++ {
		reply, err = open.read()
	}
	if err != nil && err != errAborted {
		open.Close()
		delete(c.redis, b)
	}
	return reply, err
}

// read returns a reply as text: nil is empty, and the elements of an array are separated by spaces.
func (c *connection) read() (string, error) {
	line, err := c.replies.ReadString('\n')
	if err != nil {
		return "", err
	}
	kind, rest := line[0], strings.TrimSpace(line[1:])
	length, notNumber := strconv.Atoi(rest)
	switch {
	case kind == '+' || kind == ':':
		return rest, nil
	case kind == '-' && rest == noSuchKey:
		return rest, nil
	case kind == '-' && (strings.HasPrefix(rest, "TRYAGAIN") || strings.HasPrefix(rest, "NOTRUN") || strings.HasPrefix(rest, "LOADING")):
		return "", fmt.Errorf("%w: %s", errRefused, rest)
	case kind == '-' && strings.HasPrefix(rest, "UNKNOWN"):
		return "", errors.New(rest)
	case (kind != '$' && kind != '*') || notNumber != nil:
		return "", fmt.Errorf("%w: %s", errUnexpected, strings.TrimSpace(line))
	case kind == '$' && length < 0:
		return "", nil
	case kind == '$':
		data := make([]byte, length+2)
		_, err := io.ReadFull(c.replies, data)
		return string(data[:length]), err
	case length < 0:
		return "", errAborted
	}
	elements := make([]string, length)
	for i := 0; i < length && err == nil; i++ {
		elements[i], err = c.read()
	}
	return strings.Join(elements, " "), err
}

type response struct {
	status     int
	body, etag string
}

// request sends an HTTP request for a key, with a condition unless header is empty.
func (c *client) request(method string, k *key, header, tag, body string) (response, error) {
	url := "http://" + httpAddress(c.node) + "/v1/kv/" + k.bucket.name + "/" + k.name
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return response{}, fmt.Errorf("%w: %v", errUnexpected, err)
	}
	if header != "" {
		request.Header.Set(header, tag)
	}
	reply, err := c.http.Do(request)
	if failed := (*net.OpError)(nil); errors.As(err, &failed) && failed.Op == "dial" {
		return response{}, fmt.Errorf("%w: %v", errRefused, err)
	} else if err != nil {
		return response{}, err
	}
	defer reply.Body.Close()
	data, err := io.ReadAll(reply.Body)
	if err != nil {
		return response{}, err
	}
	switch reply.StatusCode {
	case 200, 204, 300, 404, 412:
		return response{reply.StatusCode, string(data), reply.Header.Get("ETag")}, nil
	case 503, 504:
		problem := struct {
			Code        string
			MayBeStored bool `json:"may_be_stored"`
		}{MayBeStored: true}
		if json.Unmarshal(data, &problem) == nil && !problem.MayBeStored {
			return response{}, fmt.Errorf("%w: %s", errRefused, problem.Code)
		}
		return response{}, fmt.Errorf("%s: %s", reply.Status, problem.Code)
	}
	return response{}, fmt.Errorf("%w: %s: %s", errUnexpected, reply.Status, data)
}
