const greeting = require("greeting");

require("http").createServer((_, response) => response.end(greeting)).listen(8080);
