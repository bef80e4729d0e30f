from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer

import greeting


class Shop(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(greeting.TEXT.encode())


TCPServer(("", 8080), Shop).serve_forever()
